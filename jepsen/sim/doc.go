// Package sim runs a whole cluster in memory with faults drawn from a seed: three
// or five nodes, each with broker, state machine, Raft, links and stores connected
// as in the ferry program, and the workloads of package workload as clients. Inside
// a testing/synctest bubble an hour takes minutes; package replay runs one seed
// exactly the same every time.
//
// Only the parts that touch the machine are simulated: package cluster/store uses a
// simulated disk (package disk), the links a simulated network (package network), a
// node's identity is durable at once, and nodes find each other through
// cluster.MemoryDiscovery instead of gossip. The host acts as the program's
// supervisor and an init system do: it ends a process whose store failed, starts it
// again, and rebuilds a replica that has lost confirmed entries. Half of the
// seeds also have a disk shard and a memory shard, whose replicas an operator moves (shards.go).
//
// A seed decides the cluster's size, delays, fsyncs, the size of snapshots, the
// rate, and a few kinds of faults (faults.go); a fault begins at least every 20
// simulated seconds. A paused machine is simulated by silence, because goroutines
// cannot be stopped. Every run is checked by the checkers of its workloads, by a
// replay of the log (package logcheck), by digests and liveness, and by floors: of
// operations a second, of faults, of confirms after each fault.
//
// The package has no behaviour of the product. Start reading at Run in play.go,
// then host.go and faults.go.
package sim
