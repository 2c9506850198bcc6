// Package cluster replicates an fsm.State with hashicorp/raft and manages the members
// of the cluster.
//
// It owns the Raft groups (Group), the links between nodes (Peers) and the node
// with both (Node): bootstrap, joining, promotion and removal. It never reads the
// content of a command, never talks to clients, and never lets gossip decide which
// servers vote. It imports neither a store nor memberlist: they are passed in as
// Stores and Discovery.
//
// Where to start reading:
//
//	group.go           one replica of one group: open, close, snapshots by size
//	propose.go         proposals, the meaning of their errors, linearizable reads
//	confirm.go         the answers of followers that such a read needs
//	leadership.go      the beginning and end of a leadership, leadership transfer
//	adapter.go         raft.FSM for an fsm.State
//	clocks.go          connects a group to its clocks, which are in internal/clock
//	failover.go        an immediate election when the leader's process has ended
//	quorum.go          reachable voters, and how many more nodes may fail
//	unfit.go           why the cluster must not rely on a replica that runs
//	internal/raftio    raft's connections, transport and log
//	snapshots.go       connects a group to its snapshots and files, which are in internal/snapshot
//	backup.go          a backup that a client reads; restore.go: one that it restores
//	internal/link      links between nodes
//	node.go            identity and lifecycle; bootstrap.go: the first start
//	membership.go      joining, and two nodes with one name
//	autopilot.go       promotes nodes
//	rebuild.go         wipes a replica whose state differs from the others', or that
//	                   cannot follow its leader
//	recover.go         a new cluster from the data of one node
//	remove.go          removes servers, by a command or because their node has a
//	                   newer one
//
// Facts that are not obvious and have caused bugs (docs/internals/decisions.md has the details):
//
//   - Heartbeats pass through raft's main loop like all other messages. Raft's fast
//     path for them can write an entry of a deposed leader under a new term.
//   - Raft replaces its state with any snapshot of the current term, even with an
//     older one. So this package compares every snapshot before raft gets it.
//   - Raft installs a restored backup before it is committed, and cannot take it back.
//   - Raft.VerifyLeader counts old answers, and those of servers without a vote.
//   - If a proposal fails before raft has given the entry an index, the entry is never
//     applied. After any other error, the entry may be applied or not.
//   - When raft shuts down, it does not answer entries that wait for the state
//     machine. So a group waits for its proposals first.
//   - Raft.AppliedIndex is the last index that was queued for the state machine, not
//     the last one that was applied.
package cluster
