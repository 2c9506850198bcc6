// Package cluster replicates an fsm.State with hashicorp/raft and manages the members
// of the cluster.
//
// The package is part of the server and no library for users, so its exported names may change.
//
// It owns the Raft groups (Group) and the node that has them (Node): bootstrap, joining,
// promotion and removal. It never reads the content of a command, never talks to clients,
// and never lets gossip decide which servers vote. It imports neither a store nor
// memberlist: they are passed in as Stores and Discovery.
//
// A shard is a part of the queues with its own group, and main is the first one. The layout lists the
// nodes and the shards; a new cluster has no layout yet. A replica is one node's copy of a group, and a server
// is its name in Raft's configuration. A recovery or restore begins a new generation of a shard: a new Raft group,
// which one node, its founder, starts alone. A generation is founding until a majority of its planned nodes votes
// in it, and then it is open. A source is the stores that a stopped replica has left on a node, from which a
// founder may start.
//
// The catalog is a node's copy of the layout and the users, with the latest reports of the shards' leaders. The
// controller changes the layout. A link is the connection between two nodes for everything except raft's messages,
// and its hello is the first message, in which a node describes itself. The roster knows which servers run on the
// linked nodes. The pilot does the regular work of a group's leader, and a supervisor makes a node's replica of one
// shard match the layout. A body is the content of a message.
//
// Seven parts have packages of their own, and none of them knows Group or Node:
//
//	internal/link       the links between nodes; all groups of a node share them
//	internal/compress   the compression of a link or raft connection
//	internal/raftio     raft's connections, transport and log
//	internal/snapshot   snapshots and their files; snapshots.go connects a group to it
//	internal/clock      the three clocks of entries; clocks.go connects a group to it
//	internal/catalog    the layout and the users on every node, and the leaders of the shards
//	internal/controller changes of the layout; shards.go connects a node to both
//
// Where to start reading about a group:
//
//	group.go            one replica of one group: how it is put together, and closed
//	options.go          its options; errors.go: the errors of the package
//	propose.go          proposals, and the meaning of their errors
//	gate.go             holds or refuses new proposals, for a backup or at the end of a leadership
//	verify.go           linearizable reads; confirm.go: the answers of followers that they need
//	leadership.go       the beginning and end of a leadership, leadership transfer
//	termwatch.go        detects a leader that changes too often
//	commitwatch.go      detects a leader that commits nothing
//	adapter.go          raft.FSM for an fsm.State; applied.go, digests.go, attributes.go
//	unload.go           frees the state while a snapshot from the leader is decoded
//	freedisk.go         the disk space of this replica and of the other voters
//	pause.go            a follower with a full disk stops writing
//	slowdisk.go         elections and heartbeats when writes are slow
//	unfit.go            why the cluster must not rely on a replica that runs
//	history.go          stops a replica whose leader lacks committed entries
//	copies.go           backups that clients read (backup.go) and restore (restore.go)
//	restoreaccess.go    the users after a restore
//	recover.go          a new cluster from the data of one node
//	borrow.go           the rule of all recoveries: damaged messages come from the other copies
//
// And about a node:
//
//	node.go             its lifecycle; bootstrap.go: the first start; membership.go: finds other nodes
//	nodeoptions.go      its options; discovery.go: what it needs of gossip
//	identity.go         its name and IDs (serverid.go), and their files (identityfile.go)
//	replicaset.go       opens and closes its replicas; replica.go: one of them
//	agent.go            keeps the node in the layout
//	supervisor.go       replaces, adds and ends the replica of one shard; found.go, source.go
//	reconciler.go       what the layout asks of a shard's leader
//	placement.go        whether the node has the memory and disk space for another replica
//	backupshards.go     assembles a backup of all shards; backupsection.go: the part of each leader
//	restoreshards.go    restores them; restoresection.go: one shard; restorecapacity.go: whether they fit
//	roster.go           the servers that the other nodes run, and those that they have wiped
//	requests.go         the requests between nodes; control.go: those of an operator
//	join.go             a replica joins its group; admit.go: two nodes with one name
//	autopilot.go        promotes nodes; machineversion.go: raises the machine version
//	remove.go           removes servers, by a command or because their node has a newer one
//	rebuild.go          wipes a replica that differs from the others, or cannot follow its leader
//	failover.go         an immediate election when the leader's process has ended
//	hostnames.go        the last addresses of peers, for a failover without a name server
//	processes.go        the end of the sessions that are tied to a process
//	quorum.go           reachable voters, and how many more nodes may fail; status.go
//	metrics.go          its metrics; raftmetrics.go: those of hashicorp/raft
//	aliases.go          the names of the internal packages that other packages need
//
// Facts that are not obvious and have caused bugs:
//
//   - Heartbeats pass through raft's main loop like all other messages. Raft's fast
//     path for them can write an entry of a deposed leader under a new term.
//   - Raft replaces its state with any snapshot of the current term, even with an
//     older one. So package snapshot compares every snapshot before raft gets it.
//   - Raft installs a restored backup before it is committed, and cannot take it back.
//   - Raft.VerifyLeader counts old answers, and those of servers without a vote.
//   - If a proposal fails before raft has given the entry an index, the entry is never
//     applied. After any other error, the entry may be applied or not.
//   - When raft shuts down, it does not answer entries that wait for the state
//     machine. So a group waits for its proposals first.
//   - Raft.AppliedIndex is the last index that was queued for the state machine, not
//     the last one that was applied.
package cluster
