"""Holds unacked messages while it renews its token 20 times. A second connection keeps the first token."""
import json
import os
import struct
import urllib.request

import pika

MESSAGES = [str(n).encode() for n in range(10)]


# Debian has pika 1.2, and update_secret came with 1.3. So its two frames are defined here.
class UpdateSecret(pika.amqp_object.Method):  # type: ignore[misc]
    INDEX, NAME = 10 << 16 | 70, "Connection.UpdateSecret"

    def __init__(self, secret: str) -> None:
        self.secret = secret.encode()

    def encode(self) -> list[bytes]:
        return [struct.pack(">I", len(self.secret)), self.secret, b"\x07renewal"]


class UpdateSecretOk(pika.amqp_object.Method):  # type: ignore[misc]
    INDEX, NAME = 10 << 16 | 71, "Connection.UpdateSecretOk"

    def decode(self, encoded: bytes, offset: int = 0) -> "UpdateSecretOk":
        return self


pika.spec.methods[UpdateSecretOk.INDEX] = UpdateSecretOk


def new_token(lifetime: str) -> str:
    form = f"{os.environ['TOKEN_FORM']}&scope={lifetime}"
    with urllib.request.urlopen(os.environ["TOKEN_URL"], form.encode()) as answer:
        return str(json.load(answer)["access_token"])


def renew(connection: pika.BlockingConnection) -> None:
    answers: list[object] = []
    connection._impl._rpc(0, UpdateSecret(new_token("5m")), answers.append, [UpdateSecretOk])
    while not answers:
        connection.sleep(0.01)


parameters = pika.URLParameters(os.environ["FERRY_AMQP"])
parameters.credentials = pika.PlainCredentials("", new_token("5s"))  # and 5 s of leeway
worker, unrenewed = pika.BlockingConnection(parameters), pika.BlockingConnection(parameters)
channel = worker.channel()
held = []
channel.basic_consume("jobs", lambda _channel, method, _properties, body: held.append((method, body)))
while len(held) < len(MESSAGES):
    worker.sleep(0.01)

for _ in range(10):
    renew(worker)
try:
    unrenewed.sleep(3600)
except pika.exceptions.ConnectionClosedByBroker as closed:
    print("the unrenewed connection ended with", closed.reply_code, closed.reply_text)
for _ in range(10):
    renew(worker)

assert [body for _, body in held] == MESSAGES, held
for method, _ in held:
    assert not method.redelivered, method
    channel.basic_ack(method.delivery_tag)
worker.close()
