"""week_celery.py send|work: Celery on AMQP or SQS. It delays with a countdown, and retries with retry()."""
import os
import sys

from celery import Celery, Task
from celery.signals import worker_shutdown

from week import BROKER, QUEUE, JobError, perform, say, send_all

app = Celery("week", broker=BROKER.replace("http://", "sqs://dev:dev@"))
app.conf.update(
    task_default_queue=QUEUE,
    task_acks_late=True,
    task_reject_on_worker_lost=True,  # or Celery acks the task of a pool process that has ended
)
if BROKER.startswith("amqp"):
    app.conf.broker_transport_options = {"confirm_publish": True}
else:
    # Celery 5.5 sends its deletes only between its long polls (kombu issue 2258).
    app.conf.broker_transport_options = {"is_secure": False, "wait_time_seconds": 1}
if QUEUE.endswith("quorum"):
    # With a topic exchange, a countdown waits in Celery's delay queues, and not in a worker.
    app.conf.update(task_default_queue_type="quorum", task_default_exchange_type="topic")


@app.task(name="run", bind=True)
def run(task: Task, job: str) -> None:
    try:
        perform(job)
    except JobError as error:
        raise task.retry(exc=error, countdown=1)


@worker_shutdown.connect
def report_stop(**_: object) -> None:
    say("stopped")


if sys.argv[1] == "send":
    send_all(lambda job, seconds: run.apply_async((job,), countdown=seconds or None))
else:
    app.worker_main(["worker", "--concurrency", "1", "--hostname", f"w{os.getpid()}@localhost"])
