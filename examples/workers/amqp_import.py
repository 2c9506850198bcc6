#!/usr/bin/python3
"""Declares the exchanges, queues and bindings that `rabbitmqctl export_definitions` has written.

Usage: amqp_import.py FILE URL [VHOST]. It takes those of VHOST, by default the vhost of the URL. It is safe
to repeat. It names what FerryMQ refuses, goes on, and then ends with status 1.
"""
import json
import sys
from typing import Any

import pika
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import ChannelClosedByBroker


def declare(channel: BlockingChannel, kind: str, d: dict[str, Any]) -> None:
    arguments = d.get("arguments") or {}
    if kind == "exchanges":
        channel.exchange_declare(d["name"], d["type"], durable=d["durable"], auto_delete=d["auto_delete"],
                                 internal=d.get("internal", False), arguments=arguments)
    elif kind == "queues":
        channel.queue_declare(d["name"], durable=d["durable"], auto_delete=d["auto_delete"], arguments=arguments)
    elif d["destination_type"] == "queue":
        channel.queue_bind(d["destination"], d["source"], d["routing_key"], arguments)
    else:
        channel.exchange_bind(d["destination"], d["source"], d["routing_key"], arguments)


def main(file: str, url: str, vhost: str = "") -> int:
    with open(file, encoding="utf-8") as f:
        definitions = json.load(f)
    parameters = pika.URLParameters(url)
    vhost = vhost or parameters.virtual_host
    status = 0
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        for kind in "exchanges", "queues", "bindings":
            done = 0
            for d in definitions.get(kind, []):
                if d.get("vhost", vhost) != vhost:
                    continue
                try:
                    declare(channel, kind, d)
                    done += 1
                except ChannelClosedByBroker as refusal:
                    print(refusal.reply_text, file=sys.stderr)
                    channel, status = connection.channel(), 1
            print(f"{kind}: {done}")
    for policy in definitions.get("policies", []):
        if policy.get("vhost", vhost) == vhost:
            print(f"the policy '{policy['name']}' is left out: {policy['definition']}", file=sys.stderr)
            status = 1
    return status


if __name__ == "__main__":
    if len(sys.argv) not in (3, 4):
        sys.exit("usage: amqp_import.py FILE URL [VHOST]")
    sys.exit(main(*sys.argv[1:]))
