"""load_celery_amqp.py START STOP STEP [SECONDS] queues a task for each number of the range.

All tasks wait for SECONDS. Without it, every seventh waits for 2 s. Every tenth fails once, and waits for 1 s.
"""
import os
import sys

from celery import Celery, Task

app = Celery("load_celery_amqp", broker=os.environ["FERRY_AMQP"].split(","))
app.conf.update(
    broker_transport_options={"confirm_publish": True},
    task_default_queue="load",
    task_acks_late=True,
    worker_redirect_stdouts=False,
)


@app.task(name="count", bind=True)
def count(task: Task, n: int) -> None:
    if n % 10 == 0 and task.request.retries == 0:
        # An exception reaches the main process in several writes. If Celery 5.2 loses its connection
        # between them, it never reads that pipe correctly again, and keeps its prefetched tasks.
        task.retry(countdown=1, throw=False)
        return
    os.write(1, f"received {n}\n".encode())  # one write, because the processes share the file


if __name__ == "__main__":
    start, stop, step, *seconds = map(int, sys.argv[1:])
    for n in range(start, stop, step):
        count.apply_async((n,), countdown=seconds[0] if seconds else 2 if n % 7 == 0 else None)
        print("sent", n)
