apiVersion: v2
name: ferrymq
description: A replicated message broker for RabbitMQ, SQS, HTTP and Go clients
type: application
version: 0.11.0-dev
appVersion: 0.11.0-dev
kubeVersion: ">=1.25.0-0"
keywords: [message-broker, queue, amqp, rabbitmq, sqs]
