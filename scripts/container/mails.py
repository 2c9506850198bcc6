"""A program for ElasticMQ: `send` leaves messages behind, and `receive` expects them."""
import sys

import boto3

ENDPOINT = "http://elasticmq:9324"
URLS = [f"{ENDPOINT}/000000000000/mails", f"{ENDPOINT}/queue/mails"]
sqs = boto3.client("sqs", endpoint_url=ENDPOINT, region_name="elasticmq",
                   aws_access_key_id="x", aws_secret_access_key="x")

assert sqs.get_queue_url(QueueName="mails")["QueueUrl"].startswith(ENDPOINT + "/")
for url in URLS:
    if sys.argv[1] == "send":
        sqs.send_message(QueueUrl=url, MessageBody=url)
    else:
        assert sqs.receive_message(QueueUrl=url, WaitTimeSeconds=10)["Messages"][0]["Body"] == url
