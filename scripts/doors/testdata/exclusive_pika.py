"""Declares an exclusive queue at the first node, and again at once at the second when it loses the first."""
import os

import pika

first, second = (pika.BlockingConnection(pika.URLParameters(url)) for url in os.environ["FERRY_AMQP"].split(","))
first.channel().queue_declare("mine", exclusive=True)
channel = second.channel()
print("declared")
try:
    first.sleep(3600)
except pika.exceptions.AMQPConnectionError:
    channel.queue_declare("mine", exclusive=True)
    print("declared again")
