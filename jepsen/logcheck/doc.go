// Package logcheck checks a run against its committed log. Replay applies the
// log to the broker's state machine, fsm.State, and compares the results of
// operations, the deliveries, the counts of queues and the digests of replicas
// with those that clients and nodes recorded. Agreement compares the logs of
// the nodes with each other.
//
// Because a replay repeats the mistakes of the state machine, it does not
// replace the checkers of package check, which use only what clients saw, and
// fsm/modeltest, which has a second implementation.
//
// Start reading in check.go. replay.go applies the log, log.go reads and merges
// the logs of the nodes. schedules.go knows the messages that no client published, and
// uniquejobs.go looks for an ID that waits twice.
package logcheck
