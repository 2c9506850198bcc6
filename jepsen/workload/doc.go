// Package workload has the clients of a run: each workload has its own queues and
// clients, records all operations in a history, and names the checkers for it.
//
// It also converts operations of package client to those of a history. It uses a
// cluster only through package client, AMQP, SQS and SNS, and has no part in faults and
// processes, so it runs against real nodes and in the simulation.
//
// Start reading in workload.go, then work.go: a new workload is a file like it, and
// a line in workload.go. crew.go has the common parts of all workloads; client.go,
// consume.go and answers.go record the operations, amqpconn.go those of AMQP, and
// sqsclient.go those of SQS and SNS.
package workload
