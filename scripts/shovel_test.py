"""Runs the commands of "Move a backlog with shovels" in the manual, from RabbitMQ to three nodes of FERRY_BINARY."""

import json
import os
import re
import shlex
import signal
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pika  # type: ignore

SCRIPTS = Path(__file__).resolve().parent
GUIDE = (SCRIPTS / "../docs/operations/shovels.md").read_text().split("## Move a backlog")[1].split("\n## ")[0]
NAME, CHECK, COUNT, PREPARE, START, COMPARE = re.findall(r"```sh\n(.*?)```", GUIDE, re.S)
[RESTORE] = re.findall(r"`(ferry apply .*?)`", GUIDE)
[REPLACE_USER] = re.findall(r'`("dest-publish-properties".*?)`', GUIDE)
IMPORT = "rabbitmqctl export_definitions - >definitions.json; ferry apply definitions.json"
QUORUM = {"x-queue-type": "quorum"}


def shell(commands: str) -> str:
    done = subprocess.run(["bash", "-eo", "pipefail", "-c", commands], cwd=os.environ["BENCH_DIR"],
                          stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}"
    return done.stdout


def cluster(arguments: str, nodes: int = 3) -> str:
    return shell(f"NODES={nodes} {shlex.quote(str(SCRIPTS))}/peers/cluster.sh {arguments}")


def node(broker: str, index: int) -> tuple[int, str]:
    """Returns the process ID and the AMQP address of a node."""
    fields = Path(os.environ["BENCH_DIR"], broker, "nodes").read_text().splitlines()[index].split()
    return int(fields[1]), fields[2]


def wait(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.02)


def ready(channel: Any, queue: str) -> int:
    return int(channel.queue_declare(queue, passive=True).method.message_count)


def setUpModule() -> None:
    folder = unittest.enterModuleContext(tempfile.TemporaryDirectory())
    Path(folder, "ferry").symlink_to(os.environ["FERRY_BINARY"])
    calm = "+sbwt none +sbwtdcpu none +sbwtdio none"  # no busy waiting
    os.environ.update(
        BENCH_DIR=folder, PATH=f"{folder}:/usr/lib/rabbitmq/bin:{os.environ['PATH']}", ERL_FLAGS=calm,
        FERRY_URL="ferry://127.0.0.1:17220,127.0.0.1:17221,127.0.0.1:17222",
        RABBITMQ_CTL_ERL_ARGS="-kernel inet_dist_use_interface {127,0,0,1}")
    for broker, nodes in ("rabbit", 1), ("ferry-amqp", 3):
        unittest.addModuleCleanup(cluster, f"stop {broker}")
        cluster(f"start {broker}", nodes)
    # RabbitMQ's tools find the node through the environment that cluster.sh gave it.
    environment = Path(f"/proc/{node('rabbit', 0)[0]}/environ").read_text().replace("\0", "\n")
    os.environ.update(re.findall(r"^(HOME|ERL_EPMD_\w+|RABBITMQ_(?:NODENAME|\w+_FILE))=(.*)", environment, re.M))
    shell("rabbitmqctl await_startup")


class Move(unittest.TestCase):
    def connect(self, vhost: str) -> None:
        """Opens channels to RabbitMQ and to a follower. Shovels connect to the leader."""
        self.vhost = vhost
        self.target = int(cluster("leader ferry-amqp"))
        self.follower = (self.target + 1) % 3
        self.rabbit = self.channel("rabbit", 0)
        self.ferry = self.channel("ferry-amqp", self.follower)

    def channel(self, broker: str, index: int, user: str = "guest") -> Any:
        url = f"amqp://{user}:guest@{node(broker, index)[1]}/{quote(self.vhost, safe='')}?heartbeat=0"
        return self.enterContext(pika.BlockingConnection(pika.URLParameters(url))).channel()

    def target_answers(self) -> bool:
        try:
            return ready(self.channel("ferry-amqp", self.target), "orders") > 0
        except pika.exceptions.AMQPError:
            return False

    def step(self, commands: str) -> str:
        names = NAME.replace("shop", shlex.quote(self.vhost)).replace("ferry1:5672", node("ferry-amqp", self.target)[1])
        return shell(names + commands)

    def declare(self, queue: str, arguments: dict[str, Any]) -> None:
        """Declares a queue behind a direct exchange of the same name."""
        self.rabbit.queue_declare(queue, durable=True, arguments=arguments)
        self.rabbit.exchange_declare(queue, durable=True)
        self.rabbit.queue_bind(queue, queue, "order.new")

    def publish(self, queue: str, count: int, **properties: Any) -> list[str]:
        total = ready(self.rabbit, queue) + count
        bodies = [f"{queue} {i}" for i in range(total - count, total)]
        for body in bodies:
            self.rabbit.basic_publish(queue, "order.new", body, pika.BasicProperties(**properties))
        wait(f"the backlog of {queue}", lambda: ready(self.rabbit, queue) == total)
        return bodies

    def counts(self) -> list[int]:
        """Returns the sums before the move, in RabbitMQ and in FerryMQ."""
        return [int(count) for count in re.findall(r": (\d+)", self.step(COMPARE))]

    def moved(self, queue: str) -> list[str]:
        """Empties a queue of FerryMQ, and returns its bodies without duplicates."""
        count = ready(self.ferry, queue)
        deliveries = self.ferry.consume(queue, auto_ack=True, inactivity_timeout=60)
        bodies = [next(deliveries)[2].decode() for _ in range(count)]
        self.ferry.cancel()
        return list(dict.fromkeys(bodies))

    def test_backlog_and_retries_survive_a_killed_leader(self) -> None:
        self.connect("/")
        self.declare("orders", QUORUM | {"x-delivery-limit": 2, "x-dead-letter-exchange": "retry"})
        self.declare("retry", {"x-message-ttl": 5000, "x-dead-letter-exchange": "orders"})
        self.declare("early retry", {"x-message-ttl": 1000, "x-dead-letter-exchange": "orders"})
        backlog = self.publish("orders", 20000)
        # Unacked messages do not expire, so this consumer decides when these retries are due in RabbitMQ.
        holder = self.channel("rabbit", 0)
        holder.basic_consume("early retry", lambda *_: None)
        retries = [f"early {i}" for i in range(100)]
        for body in retries:
            self.rabbit.basic_publish("early retry", "order.new", body)
        self.declare("late retry", QUORUM | {"x-message-ttl": 3600000, "x-dead-letter-exchange": "retry"})
        retries += self.publish("late retry", 100)

        shell(IMPORT)
        self.assertEqual(self.step(CHECK), "")
        self.step(COUNT + PREPARE)
        shell("ferry queue update 'late retry' --ttl 1s --vhost /")  # these expire in FerryMQ, twice
        with ThreadPoolExecutor() as pool:
            started = pool.submit(self.step, START)
            wait("the first orders", lambda: ready(self.ferry, "orders") > 500)
            os.kill(node("ferry-amqp", self.target)[0], signal.SIGKILL)
            started.result()
        self.assertGreater(ready(self.rabbit, "orders"), 0, "the move ended before the kill")
        cluster(f"node ferry-amqp {self.target}")  # the same address, as behind a load balancer
        wait("the restarted node", self.target_answers)
        self.step(START)
        wait("the backlog", lambda: ready(self.rabbit, "orders") == 0)
        holder.close()

        wait("an empty RabbitMQ", lambda: self.counts()[1] == 0)
        before, _, after = self.counts()
        self.assertEqual(before, 20200)
        self.assertIn(after, range(before, before + 201))
        wait("the retries", lambda: ready(self.ferry, "orders") == after)
        moved = self.moved("orders")
        self.assertEqual(set(moved), set(backlog + retries))
        self.assertTrue([body for body in moved if body.startswith("orders")] == backlog, "the order has changed")

    def test_limits_and_a_refused_message_lose_nothing(self) -> None:
        shell("""v='eu/my shop'; rabbitmqctl add_vhost "$v"; rabbitmqctl add_user billing guest
            for user in guest billing; do rabbitmqctl set_permissions -p "$v" $user '.*' '.*' '.*'; done
            rabbitmqctl set_operator_policy -p "$v" own '^mails' '{"max-length-bytes": 4000, "delivery-limit": 2}'""")
        self.connect("eu/my shop")
        self.declare("mails", QUORUM)
        self.declare("full", QUORUM | {"x-max-length-bytes": 4000, "x-overflow": "reject-publish"})
        self.declare("bills", QUORUM | {"x-delivery-limit": 1})
        sent = {queue: self.publish(queue, 200, headers={"trace": "x" * 100}) for queue in ("mails", "full")}
        self.rabbit = self.channel("rabbit", 0, "billing")
        sent["bills"] = self.publish("bills", 1, user_id="billing") + self.publish("bills", 199)

        # The move goes on despite this warning, to show that a stop costs only one delivery.
        self.assertCountEqual(self.step(CHECK).splitlines(), ["bills", "mails"])
        shell(IMPORT)
        limits = self.limits()
        self.step(COUNT + PREPARE + START)
        time.sleep(15)  # a shovel that reconnects would do so three times
        wait("the other queues", lambda: self.counts()[1] <= 200)
        self.assertEqual(self.counts(), [600, 200, 400])
        self.step(START.replace('"ack-mode"', REPLACE_USER + ', "ack-mode"'))

        wait("an empty RabbitMQ", lambda: self.counts()[1] == 0)
        self.assertEqual(self.counts(), [600, 0, 600])
        self.ferry.queue_declare("mails", durable=True, arguments=QUORUM)  # as a consumer does at its start
        self.assertEqual({queue: self.moved(queue) for queue in sent}, sent)
        self.assertNotEqual(self.limits(), limits)
        self.step(RESTORE)
        self.assertEqual(self.limits(), limits)

    def limits(self) -> list[Any]:
        return [queue.get("limits") for queue in json.loads(self.step('ferry queue list --vhost "$vhost" -o json'))]


if __name__ == "__main__":
    unittest.main(verbosity=2, warnings="ignore")
