#!/usr/bin/python3
"""FerryMQ through Qpid Proton, which speaks AMQP 1.0. The queue must exist.

    amqp10_proton.py QUEUE ORDER...    sends the orders
    amqp10_proton.py QUEUE             ships orders until Ctrl-C, and goes on at another node if it loses its own
"""
import os
import sys
import time
from urllib.parse import quote

from proton import ConnectionException, Delivery, Event, Message, symbol
from proton.handlers import MessagingHandler
from proton.reactor import Container
from proton.utils import BlockingConnection

# With users, the password is a token.
urls = os.environ.get("FERRY_AMQP", "amqp://guest:guest@127.0.0.1:7704").split(",")


def connect() -> BlockingConnection:
    for url in urls[:-1]:
        try:
            return BlockingConnection(url)
        except ConnectionException as error:
            print(f"trying the next node after {error}", file=sys.stderr)
    return BlockingConnection(urls[-1])


def send(address: str, orders: list[str]) -> None:
    connection = connect()
    try:
        sender = connection.create_sender(address)
        for order in orders:
            sender.send(Message(order, durable=True))  # returns when a majority has the message on disk
    finally:
        connection.close()


def handle(order: str | bytes) -> None:
    print("shipped", order if isinstance(order, str) else str(order, errors="replace"))


class Worker(MessagingHandler):  # type: ignore[misc]
    """Ships orders until its connection ends."""

    def __init__(self, url: str, address: str) -> None:
        super().__init__(prefetch=10, auto_accept=False)
        self.url, self.address = url, address

    def on_start(self, event: Event) -> None:
        connection = event.container.connect(self.url, reconnect=False)  # no heartbeats: a long job would miss them
        event.container.create_receiver(connection, self.address)

    def on_message(self, event: Event) -> None:
        try:
            handle(event.message.body)
        except Exception as error:
            print(f"failed: {error!r}", file=sys.stderr)
            event.delivery.local.failed = True  # without it, no failure counts
            event.delivery.local.annotations = {symbol("x-opt-error"): repr(error)}  # for the dead letter
            self.settle(event.delivery, Delivery.MODIFIED)
        else:
            self.accept(event.delivery)  # without it, the order is delivered again

    def on_disconnected(self, event: Event) -> None:
        event.container.stop()  # after amqp:connection:forced, it would go on without a connection

    def on_link_error(self, event: Event) -> None:
        sys.exit(str(event.link.remote_condition))  # such as a missing queue or permission

    def on_transport_error(self, event: Event) -> None:
        if event.transport.condition.name == "amqp:unauthorized-access":
            sys.exit(str(event.transport.condition))


def keep_shipping(address: str) -> None:
    while True:
        for url in urls:
            Container(Worker(url, address)).run()
            print("connecting again", file=sys.stderr)
            time.sleep(1)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit("usage: amqp10_proton.py QUEUE [ORDER...]")
    queue = "/queues/" + quote(sys.argv[1], safe="")
    if len(sys.argv) > 2:
        send(queue, sys.argv[2:])
    else:
        try:
            keep_shipping(queue)
        except KeyboardInterrupt:
            pass
