"""A program for RabbitMQ: `send` leaves messages behind, and `receive` expects them."""
import sys

import pika

URL = "amqp://svc.orders:two-chairs@rabbitmq:5672/%2Fshop"
ORDERS = [b"order %d" % n for n in range(100)]
PERSISTENT = pika.BasicProperties(delivery_mode=2)


def take(channel: pika.adapters.blocking_connection.BlockingChannel, queue: str, count: int) -> list[bytes]:
    bodies = []
    for method, _, body in channel.consume(queue, inactivity_timeout=20):
        assert method, f"{queue} has too few messages"
        channel.basic_ack(method.delivery_tag)
        bodies.append(body)
        if len(bodies) == count:
            break
    channel.cancel()
    return bodies


def expect_refusal(url: str) -> None:
    try:
        pika.BlockingConnection(pika.URLParameters(url)).channel().queue_declare("foreign", durable=True)
    except pika.exceptions.AMQPError as error:
        assert "ACCESS_REFUSED" in repr(error) or "NOT_ALLOWED" in repr(error), repr(error)
        return
    sys.exit(f"{url} may declare a queue")


def main() -> None:
    with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        if sys.argv[1] == "send":
            for order in ORDERS:
                channel.basic_publish("shop", "order.placed", order, PERSISTENT, mandatory=True)
            # The file lacks this queue, and only the policy keeps its rejected message.
            channel.queue_declare("orders.returns", durable=True)
            channel.basic_publish("", "orders.returns", b"broken chair", PERSISTENT)
            channel.basic_reject(channel.basic_get("orders.returns")[0].delivery_tag, requeue=False)
        else:
            assert take(channel, "orders", len(ORDERS)) == ORDERS
            assert take(channel, "failed", 1) == [b"broken chair"]
    expect_refusal(URL.replace("two-chairs", "wrong"))
    expect_refusal(URL.replace("%2Fshop", "%2F"))
    expect_refusal("amqp://guest:guest@rabbitmq:5672/%2Fshop")


main()
