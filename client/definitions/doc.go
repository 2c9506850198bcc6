// Package definitions keeps the shards, queues, topics, subscriptions, exchanges, bindings, histories and
// schedules of a cluster in a YAML file. `ferry export` and `ferry apply` are built on it, and
// docs/reference/definitions-file.md describes the file.
//
// Export returns the Document of a cluster, and Write prints it. Read parses a file, and Apply makes
// a cluster match a Document. A program can also build a Document itself.
//
// A Document has no messages, counters or owners, and does not say what is paused. It has no
// dead-letter queues and no temporary queues, and Apply never deletes those. It has users only if it
// was read from a file of RabbitMQ's, and Write leaves them out.
//
// A definition is one queue, topic, binding or the like. A mistake is an error in a document, with its
// line, and keeps Apply from changing anything. A note only informs. A plan is the list of changes that
// make a cluster match a document. To prune is to delete the definitions that a document lacks. Read also
// accepts the definitions that RabbitMQ exports, and the configuration file of ElasticMQ.
//
// Start reading at Document. The tables in fields.go have every key of the file: reading, writing and
// comparing all follow them. state.go reads a cluster, plan.go finds the changes, and apply.go makes them.
// edits.go limits them for a node that starts with an edited file.
package definitions
