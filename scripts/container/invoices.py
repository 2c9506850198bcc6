"""A Celery program: `send` leaves tasks behind, and `receive` runs a worker until it has done them."""
import os
import signal
import sys

from celery import Celery

app = Celery("tasks", broker="amqp://worker:one-table@rabbitmq:5672//shop")
waiting = set(range(10))


@app.task(name="invoice")
def invoice(number: int) -> None:
    waiting.remove(number)
    if not waiting:
        os.kill(os.getpid(), signal.SIGTERM)


if sys.argv[1] == "send":
    app.conf.broker_transport_options = {"confirm_publish": True}
    for n in waiting:
        invoice.delay(n)
else:
    try:
        app.worker_main(["--quiet", "worker", "--pool=threads", "--concurrency=1"])
    finally:
        assert not waiting, waiting
