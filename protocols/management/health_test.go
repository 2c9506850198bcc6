package management_test

import "testing"

func TestHealthChecksOfRabbitMQAndElasticMQ(t *testing.T) {
	c, _ := start(t)
	c.get("health/checks/local-alarms").has(`{"status": "ok"}`)
	c.get("health/checks/protocol-listener/amqp,http")
	c.get("health/checks/protocol-listener/amqp091,amqp10,AMQP1.0")
	c.want(503, "GET health/checks/protocol-listener/amqp,mqtt").has(`{"status": "failed", "alarms": []}`)
	c.want(503, "GET health/checks/port-listener/0")
	c.user = ""
	c.get("/health").has(`{"status": "ok"}`)
	c.want(200, "HEAD /health")
	c.get("/?Action=ListQueues&Version=2012-11-05")
	c.want(403, "GET /?Action=ListQueues", "Host", "foreign.example")
	c.want(400, "GET /?Action=CreateQueue&QueueName=q")
	c.want(400, "GET /?Action=ListQueues&Action=CreateQueue&QueueName=q")
	c.get("queues").has(`{"#": 0}`)
}
