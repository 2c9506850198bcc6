#!/usr/bin/python3
"""An order pipeline for Amazon SNS and SQS. Only the variables of the SDK point it to FerryMQ.

    checkout -> topic -+-> payment -> declined   a dead-letter queue, after three attempts
                       +-> review                only large orders, by a filter
                       +-> archive               every order, in the envelope of SNS

Usage: sns_orders.py [ORDERS]. It places the orders, audits where they end, and deletes its topic and queues.
"""
import json
import os
import sys
import time
import uuid
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import ExitStack
from threading import Event
from typing import Any

import boto3

LARGE = 800  # the total from which an order is reviewed
PATIENCE = 60  # seconds from the last order to the audit, at most


def connect(service: str) -> Any:
    # From 1.28 on, boto3 reads these variables itself.
    endpoint = os.environ.get(f"AWS_ENDPOINT_URL_{service.upper()}") or os.environ.get("AWS_ENDPOINT_URL")
    return boto3.client(service, endpoint_url=endpoint)


sns, sqs = connect("sns"), connect("sqs")


def create(cleanup: ExitStack) -> tuple[str, dict[str, str]]:
    """Returns the ARN of a new topic, and the URLs of its queues."""
    prefix = f"orders-{uuid.uuid4().hex[:8]}"  # Amazon blocks the name of a deleted queue for a minute
    topic = sns.create_topic(Name=prefix)["TopicArn"]
    cleanup.callback(sns.delete_topic, TopicArn=topic)
    urls = {}

    def arn(name: str) -> str:
        return f"{topic.replace(':sns:', ':sqs:')}-{name}"

    def queue(name: str, **attributes: str) -> None:
        attributes["VisibilityTimeout"] = "5"
        urls[name] = sqs.create_queue(QueueName=f"{prefix}-{name}", Attributes=attributes)["QueueUrl"]
        cleanup.callback(sqs.delete_queue, QueueUrl=urls[name])

    def subscriber(name: str, subscription: dict[str, str], **attributes: str) -> None:
        # Amazon delivers nothing without this policy. FerryMQ only stores it.
        allow = {"Effect": "Allow", "Principal": {"Service": "sns.amazonaws.com"}, "Action": "sqs:SendMessage",
                 "Resource": arn(name), "Condition": {"ArnEquals": {"aws:SourceArn": topic}}}
        queue(name, Policy=json.dumps({"Version": "2012-10-17", "Statement": [allow]}), **attributes)
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn(name), Attributes=subscription)

    raw = {"RawMessageDelivery": "true"}
    queue("declined")
    subscriber("payment", raw, RedrivePolicy=json.dumps({"deadLetterTargetArn": arn("declined"), "maxReceiveCount": 3}))
    subscriber("review", raw | {"FilterPolicy": json.dumps({"total": [{"numeric": [">=", LARGE]}]})})
    subscriber("archive", {"RawMessageDelivery": "false"})
    return topic, urls


def work(name: str, url: str, done: set[int], stop: Event) -> None:
    """Handles the orders of a queue. A message can arrive twice, which a set does not mind."""
    while not stop.is_set():
        for message in sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=1).get("Messages", []):
            body = json.loads(message["Body"])
            order = json.loads(body["Message"]) if name == "archive" else body
            if name == "payment" and order["card"] == "expired":
                continue  # it comes back after the visibility timeout
            done.add(order["id"])
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


def checkout(topic: str, count: int) -> dict[str, set[int]]:
    """Places orders, and returns the IDs that must end in each queue."""
    due: dict[str, set[int]] = {"payment": set(), "declined": set(), "review": set(), "archive": set()}
    for n in range(1, count + 1):
        total, card = n % 10 * 100 + 50, "expired" if n % 25 == 0 else "valid"
        sns.publish(TopicArn=topic, Message=json.dumps({"id": n, "total": total, "card": card}),
                    MessageAttributes={"total": {"DataType": "Number", "StringValue": str(total)}})
        due["archive"].add(n)
        due["payment" if card == "valid" else "declined"].add(n)
        if total >= LARGE:
            due["review"].add(n)
        if n % 100 == 0:
            print(f"placed {n} orders")
    return due


def main(count: int) -> int:
    with ExitStack() as cleanup:
        topic, urls = create(cleanup)
        done: dict[str, set[int]] = {name: set() for name in urls}
        pool, stop = cleanup.enter_context(ThreadPoolExecutor(len(urls))), Event()
        cleanup.callback(stop.set)
        workers = [pool.submit(work, name, url, done[name], stop) for name, url in urls.items()]
        due = checkout(topic, count)
        deadline = time.monotonic() + PATIENCE
        while done != due and time.monotonic() < deadline:
            for failed in wait(workers, timeout=0.2, return_when=FIRST_EXCEPTION).done:
                failed.result()  # raises the worker's exception
    for name, ids in due.items():
        print(f"{name}: {len(done[name])} orders, {len(ids - done[name])} missing, {len(done[name] - ids)} unexpected")
    return 0 if done == due else 1


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]) if len(sys.argv) > 1 else 100))
