"""A program for RabbitMQ that reconnects. It prints each order that was confirmed or received.

`run URL` works until SIGTERM, and takes only every second time, so that a backlog grows. `drain URL` takes the rest.
"""
import signal
import sys
import threading
import time
import uuid

import pika
from pika.adapters.blocking_connection import BlockingChannel

PERSISTENT = pika.BasicProperties(delivery_mode=2)


def take(channel: BlockingChannel) -> bool:
    method, _, body = channel.basic_get("orders")
    if method:
        print("received", body.decode())
        channel.basic_ack(method.delivery_tag)
    return method is not None


def work(channel: BlockingChannel, stop: threading.Event) -> None:
    channel.exchange_declare("shop", "topic", durable=True)
    channel.queue_declare("orders", durable=True)
    channel.queue_bind("orders", "shop", "order.*")
    channel.confirm_delivery()
    while not stop.is_set():
        for _ in range(2):
            order = uuid.uuid4().hex
            channel.basic_publish("shop", "order.placed", order, PERSISTENT, mandatory=True)
            print("confirmed", order)
        take(channel)
        time.sleep(0.02)


def main() -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    while not stop.is_set():
        try:
            with pika.BlockingConnection(pika.URLParameters(sys.argv[2])) as connection:
                channel = connection.channel()
                if sys.argv[1] == "run":
                    work(channel, stop)
                    return
                for method, _, body in channel.consume("orders", inactivity_timeout=0.2):
                    if stop.is_set():
                        return
                    if method:
                        print("received", body.decode())
                        channel.basic_ack(method.delivery_tag)
        except (pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException,
                OSError) as error:
            print("failed", repr(error))
            time.sleep(0.2)


main()
