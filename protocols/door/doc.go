// Package door is what the doors of a node share. A door lets programs in other languages use
// FerryMQ: package httpapi speaks HTTP/JSON, package sqs the protocol of Amazon SQS, and package
// management a part of RabbitMQ's management API. Package amqp has a port of its own, because its
// connections have state.
//
// A door only translates. It is a user of the Go client, with a connection inside of the process, and
// never imports broker or fsm. So rights, limits, the audit log, routing to shards and the repetition
// after a failover are those of every other client.
//
// Start reading at port.go, which admits requests, and request.go, which is all that a door gets.
// pool.go has the connections to the broker, and knows nothing of HTTP. listener.go limits connections,
// and memory.go has what requests take from the node's budget. problem.go turns errors into statuses.
// job.go runs work that outlasts its request, and delete.go deletes queues as RabbitMQ does.
package door
