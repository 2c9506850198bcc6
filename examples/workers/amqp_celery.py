#!/usr/bin/python3
"""Celery with FerryMQ in place of RabbitMQ.

    python3 -m celery -A amqp_celery worker    runs the tasks
    python3 amqp_celery.py ORDER...            queues a task for each order, and prints the results
"""
import os
import sys

from celery import Celery, Task

# Celery goes on to the next node if it loses one. With users, the password is a token.
urls = os.environ.get("FERRY_AMQP", "amqp://guest:guest@127.0.0.1:7704").split(",")

app = Celery("amqp_celery", broker=urls, backend="rpc://")
app.conf.update(
    broker_transport_options={"confirm_publish": True},  # delay() returns when a majority has the task on disk
    task_acks_late=True,  # the task of a worker that crashes runs again
)


@app.task(name="ship", bind=True, autoretry_for=(ConnectionError,), retry_backoff=True)
def ship(task: Task, order: str) -> str:
    if task.request.retries == 0:
        raise ConnectionError("the carrier does not answer the first call")
    return f"shipped {order}"


if __name__ == "__main__":
    for result in [ship.delay(order) for order in sys.argv[1:]]:
        print(result.get())
