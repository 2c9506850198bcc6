#!/usr/bin/python3
"""Declares what 3.10.8.json has, and checks that the policies of fill.sh work, on RabbitMQ or FerryMQ.

Usage: program.py PORT STEP...; the steps are declare, unsupported (only for RabbitMQ) and check.
"""
import sys
import time
from typing import Any

import pika
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import NackError

QUORUM = {"x-queue-type": "quorum"}
ODD = ["café orders/1 🛒", "orders.dlq", "celery@worker.pidbox", "vhost.shop.orders"]
QUEUES: dict[str, dict[str, Any]] = {
    "orders": {"x-max-length": 5},
    "short.long": {"x-message-ttl": 3600000},
    "short.own": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "archive"},
    "full.classic": {},
    "full.own": {"x-overflow": "drop-head"},
    "full.quorum": {**QUORUM, "x-overflow": "drop-head"},
    "bills": QUORUM,
    "bills.classic": {},
    "ledger": QUORUM,
    "urgent": {"x-max-priority": 5, "x-queue-mode": "lazy", "x-team": "sales"},
    "archive": {}, "dead": {}, "unrouted": {}, "reports": {"x-single-active-consumer": False},
    **{name: {} for name in ODD},
}


def connect(vhost: str) -> BlockingChannel:
    channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", int(sys.argv[1]), vhost)).channel()
    channel.confirm_delivery()
    return channel


def declare(main: BlockingChannel, shop: BlockingChannel) -> None:
    for name, kind in ("events", "topic"), ("audit", "fanout"), ("dead", "fanout"), ("unrouted", "fanout"), ("by kind", "headers"):
        main.exchange_declare(name, kind, durable=True)
    for name, arguments in QUEUES.items():
        main.queue_declare(name, durable=True, arguments=arguments)
    main.queue_declare("scratch")
    main.queue_bind("dead", "dead", "")
    main.queue_bind("unrouted", "unrouted", "")
    main.queue_bind("archive", "audit", "")
    main.exchange_bind("audit", "events", "order.#")
    main.queue_bind("reports", "by kind", "", {"x-match": "all", "kind": "report", "year": 2027, "final": True})
    for name in ODD:
        main.queue_bind(name, "amq.topic", "odd.*")
    shop.exchange_declare("sales", "direct", durable=True, arguments={"alternate-exchange": "amq.fanout"})
    shop.queue_declare("orders", durable=True)
    shop.queue_bind("orders", "amq.fanout", "")


def unsupported(main: BlockingChannel, _: BlockingChannel) -> None:
    main.queue_declare("history", durable=True, arguments={"x-queue-type": "stream"})
    main.queue_bind("history", "audit", "")
    main.queue_declare("strict", durable=True, arguments={"x-overflow": "reject-publish-dlx"})
    main.exchange_declare("spread", "x-consistent-hash", durable=True)
    main.queue_bind("archive", "spread", "1")
    main.exchange_declare("inner", "fanout", durable=True, internal=True)
    main.queue_bind("archive", "inner", "")
    main.queue_declare("", durable=True)
    main.queue_declare("replies", auto_delete=True)
    connect("/old").queue_declare("orders", durable=True)


def send(channel: BlockingChannel, exchange: str, key: str, *bodies: str, **properties: Any) -> bool:
    """Reports whether the broker has accepted the last message."""
    accepted = True
    for body in bodies:
        try:
            channel.basic_publish(exchange, key, body.encode(), pika.BasicProperties(**properties))
        except NackError:
            accepted = False
    return accepted


def expect(channel: BlockingChannel, queue: str, *bodies: str, requeue: bool = False) -> None:
    for want in bodies:
        deadline = time.monotonic() + 20
        while (got := channel.basic_get(queue))[0] is None and time.monotonic() < deadline:
            time.sleep(0.05)
        assert got[2] == want.encode(), f"{queue}: got {got[2]!r}, want {want!r}"
        if requeue:
            channel.basic_nack(got[0].delivery_tag)
        else:
            channel.basic_ack(got[0].delivery_tag)


def check(main: BlockingChannel, shop: BlockingChannel) -> None:
    send(main, "", "orders", "1", "2", "3")
    expect(main, "dead", "1")
    expect(main, "orders", "2", "3")
    send(main, "", "short.long", "late")
    expect(main, "dead", "late")
    send(main, "", "short.own", "kept")
    expect(main, "archive", "kept")
    assert not send(main, "", "full.classic", "1", "2")
    assert send(main, "", "full.own", "1", "2")
    expect(main, "full.own", "2")
    assert not send(main, "", "full.quorum", "1", "2", "3", "4")
    send(main, "", "bills", "poison")
    expect(main, "bills", "poison", "poison", "poison", requeue=True)
    expect(main, "dead", "poison")
    send(main, "", "urgent", "low", priority=1)
    send(main, "", "urgent", "high", priority=5)
    expect(main, "urgent", "high", "low")
    send(main, "events", "order.paid", "paid")
    expect(main, "archive", "paid")
    send(main, "events", "other", "lost")
    expect(main, "unrouted", "lost")
    send(main, "by kind", "", "old", headers={"kind": "report", "year": 2026, "final": True})
    send(main, "by kind", "", "new", headers={"kind": "report", "year": 2027, "final": True})
    expect(main, "reports", "new")
    send(main, "amq.topic", "odd.one", "odd")
    for name in ODD:
        expect(main, name, "odd")
    send(shop, "sales", "any", "1", "2")
    expect(shop, "orders", "2")
    print("the policies work")


if __name__ == "__main__":
    channels = connect("/"), connect("shop")
    for step in sys.argv[2:]:
        {"declare": declare, "unsupported": unsupported, "check": check}[step](*channels)
