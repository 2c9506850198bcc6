"""Calls Celery's delay() with the result backend rpc://, for habits.go.

The arguments are the broker's URL, a queue that exists, the size of a task's argument, and "true" for confirms.
Each line of input is a number of seconds to send tasks for. The answer is a line with the number of tasks.
"""

import contextlib
import sys
import time

from celery import Celery, exceptions
from kombu import Queue

url, queue, size, confirm = sys.argv[1:]
app = Celery(broker=url, backend="rpc://")
app.conf.update(task_default_queue=queue, task_queues=[Queue(queue, no_declare=True)])
app.conf.broker_transport_options = {"confirm_publish": confirm == "true"}


@app.task(name="job")
def job(text: str) -> None:
    """No worker runs this: the tasks stay in the queue, where they are counted."""


def main() -> None:
    text = "x" * int(size)
    # Waiting for a result starts the consumer of the reply queue, as in any program that reads one.
    with contextlib.suppress(exceptions.TimeoutError):
        app.AsyncResult("none").get(timeout=0.1)
    for line in sys.stdin:
        sent = 0
        end = time.monotonic() + float(line)
        while time.monotonic() < end:
            job.delay(text)
            sent += 1
        print(sent, flush=True)


main()
