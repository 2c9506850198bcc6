// Package sqs is the door for programs that speak Amazon SQS and SNS. It translates each action into calls of
// the Go client, and has no rights or state of its own besides two caches and the running move tasks.
// docs/reference/sqs-api.md is its manual.
//
// Package wire has the JSON and the Query form, so an action exists once. Package sigv4 checks
// signatures.
//
//   - handler.go admits a request, and has the table of the actions.
//   - queue.go is a queue as SQS sees it, attributes.go maps its attributes to settings and labels, and
//     cache.go keeps it for the actions on messages. address.go has URLs and ARNs.
//   - policies.go has the attributes that are JSON documents.
//   - move.go has the actions on message move tasks, and movetask.go stores and runs a task.
//   - manage.go, lists.go and tags.go have the actions on queues.
//   - send.go, receive.go and settle.go have the actions on messages. A single message is a batch of
//     one: see batch.go. headers.go maps message attributes to headers and back.
//   - sns.go has the table of SNS's actions, with its errors and ARNs. topics.go and subscriptions.go have the
//     actions on exchanges and bindings: see package snstopic. publish.go stores a message, and
//     notification.go builds its two forms. subscribers.go finds its queues, and topiccache.go keeps their filters.
//     copies.go makes the stored copies. archive.go has the ArchivePolicy, and replay.go the ReplayPolicy.
//   - forward.go has ElasticMQ's copyTo and moveTo.
//   - errors.go chooses SQS's code for an error of the broker.
//
// The door accepts what Amazon accepts, unless that would claim a protection that is not there.
// So a queue named *.fifo without a deduplication window refuses messages, whose IDs it would ignore. A batch
// whose entries are all refused for one temporary cause fails as a whole, because SDKs repeat requests but never
// entries. The Query form has its own decoder, because net/url builds all parameters before a limit can be
// checked.
//
// The package is a part of the program, not of the library: its API may change in any release. To run a
// broker in a test, use package ferrytest.
package sqs
