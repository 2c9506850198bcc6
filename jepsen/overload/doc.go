// Package overload tests that a node keeps its memory limit: one table of overloads, run through every
// protocol on real processes with 256 MiB. It has only tests.
//
// In each cell, every node stays within its limit, a small neighbour is served unless stored messages
// fill the node, and all goes on afterwards without a restart. Two rows have ordinary clients that resemble
// harmful ones: workers that are busy for 20 s, and publishers that connect for one message during an alarm.
// In held_test.go, a worker of AMQP 1.0 must get its acks past its own publishes, which wait for a held queue.
// In baddeploy_test.go, workers fail a million waiting jobs until the leader paces their queue.
// One of its cells needs the last release.
// In lengthlimit_test.go, a new limit turns most of such a backlog into dead letters.
//
// make test-overload runs the whole table, and make test-e2e a slice. Start reading at table_test.go.
//
// The files random_*.go draw an overload from a seed, and run it beside five healthy neighbours on nodes in
// cgroups, for make test-overload-random. They need root. random_load_test.go draws a load, and random_test.go checks it.
// make test-overload-kept runs the loads in testdata/kept, which have once failed.
//
// lettercost_test.go measures what dead letters cost, for make bench-dead-letters.
//
// large_test.go has messages of 16 MiB on nodes with 512 MiB. It needs the last release, so
// make test-upgrade runs it.
package overload
