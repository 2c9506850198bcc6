// Package fsm is the state machine of a group: queues, sessions, consumers,
// leases, and what every command does to them. Its state is a pure function
// of the log: no clock, no randomness, no I/O, no goroutine, and nothing that
// depends on the order of a Go map.
//
// It owns the bytes of an entry and of a snapshot. It must not know of Raft,
// networks, connections or files; bodies live behind package body.
//
// State is owned by one goroutine. Snapshot may be written by another one
// while Apply goes on: everything it pins is copied before it changes (queues,
// sessions and consumers carry the generation they were made in, and the sets
// inside them are copy-on-write trees).
//
// # Terms
//
//   - A group is a Raft group, which holds one shard. A message group is something else:
//     messages of a queue that are delivered in order (group.go).
//   - An entry is one record of the log, with any number of commands. All replicas stand still
//     while they apply it, so each entry has a budget of work, and leaves the rest to later ones.
//   - The machine version selects the behaviour. Old logs must give their old results, so each
//     change of behaviour is behind a test such as s.version.CountsDrops().
//   - A session is the state of a client, and outlives its connections. A consumer receives the
//     messages of one queue for a session. A take is a consumer for a single fetch, whose leases
//     belong to a user. Inside the state, sessions and consumers are known by serial numbers.
//   - A lease lends a message to a consumer until a deadline. The consumer settles it (ack, nack,
//     reject or extend) and names its token, a number that no other lease has.
//   - The ID of a message is where it was published: the index of the entry, and a position in it.
//     Its sequence number orders it in its queue. Commands call that Place, and call the ID of the
//     queue Incarnation. Its record is its attributes, headers and body.
//   - A message is ready, leased, waiting (for a delay, a retry or an idle consumer) or parked (for
//     space in the dead-letter queue). Each queue has a dead-letter queue. A letter is a dead letter.
//   - A subscription is a queue that gets the messages of a topic. If it cannot accept a message,
//     the publish is refused if the subscription is required. Otherwise it misses the message.
//   - Each entry carries three clocks. The wall clock is the date, and can jump. The steady clock
//     never goes back, and measures delays and TTLs. The lease clock stands still while the group
//     has no leader, and measures leases, retries and sessions.
//   - A suspect is a message that may crash its consumer, and is delivered alone. A consumer may be
//     reserved for it: that consumer gets no other messages, so that it becomes idle.
//   - A subqueue has the messages of one message group, or of one priority of a tenant. Subqueues
//     have numbers, and 0 means none. To relist a subqueue is to update whether it can deliver now.
//   - A unique job is a message whose deduplication ID is taken while the message is in its queue.
//   - A derived field is in no snapshot: a restore computes it again.
//
// # Conventions
//
// Methods of view read the state (except setMemory and markOverfull), and methods of state change it. Their
// exported methods are documented at the interfaces in api.go. s.queues.Get returns a queue for reading, and
// s.queue returns it for changing; the same holds for sessions and consumers. A Result answers a command, and an
// api.Verdict answers one of its messages or settles. The zero value of both means OK. A function named xFault
// returns a mistake in words, or "".
//
// A queue with deadLetter == 0 is itself a dead-letter queue, and its field source is the ID of the
// queue that it serves. s.deliverLater(q) makes the entry deliver from q at its end. s.timers.move sets
// a timer, or stops it if the time is 0. s.fail marks the state as broken (s.broken): it cannot be used
// any more, so the result that follows does not matter. s.work has the data of the current entry.
//
// # Files
//
// Where to start reading:
//
//	api.go                                     what other packages can do with a state
//	package command                            what goes in, and its bytes
//	result.go                                  what comes out, its digest and its texts
//	state.go                                   the state, and copies for snapshots
//	apply.go, budget.go                        the order of work in every entry, and its limits
//	operation.go                               operation numbers and stored results
//	publish*.go, settle.go, plan.go            the operations of clients; a commit is all or nothing
//	chain.go                                   publishes that keep their order after a refusal
//	queue.go, settings.go, operator.go         the operations of operators
//	change.go, edit.go                         changes of an existing queue; of a stored message
//	session.go, consumer.go                    sessions and consumers
//	process.go                                 sessions that end with the process of their node
//	awaited.go, abandoned.go                   consumers that may return; messages that a closing worker leaves
//	credit.go, sole.go                         how much a consumer may hold; a consumer that locks others out
//	growing.go                                 consumers whose credit starts small
//	messages.go, message.go, packed.go         the messages of a queue, and how waiting ones are packed
//	deliver.go                                 the only place that gives a lease
//	lease.go                                   the only place that ends a lease
//	retry.go                                   when a message is tried again
//	drops.go                                   how a message ends: by an ack, or for a counted reason
//	timers.go                                  deadlines of all kinds
//	memory.go                                  how much memory the messages take
//	packedpages.go, savings.go                 messages in packed pages, and the memory that this saves
//	backlog.go, fanout.go                      the figures by which the leader holds queues
//	history.go                                 failed attempts, their memory and its bound
//	shorterror.go                              what a short history keeps of an error
//	purge.go                                   purges, with or without taken messages
//	garbage.go                                 messages of purged and deleted queues are removed in pieces
//	snapshot.go, snapshot_*.go, restore.go     the whole state as bytes, and back
//	salvage.go                                 a state whose files are damaged
//	newcluster.go, split.go                    a copied state starts a new cluster, or is split into shards
//	definitions.go, hollow.go                  copies of a state without messages; without queues
//	view.go, browse.go, explain*.go, trace.go  what readers see
//	counts.go, age.go, shardlimits.go          counters, the age of waiting messages, and the use of limits
//	requeueloop.go                             whether messages keep returning without backoff
//	offer.go                                   what a take would get, for watches
//	forwarding.go                              which dead letters can be moved to their target
//	letters.go                                 dead letters that leave through an exchange
//	check*.go, invariants_*.go                 what must always hold
//
// And what each feature adds:
//
//	deadletter.go                              messages that failed finally
//	letterexpiry.go                            dead letters that expire
//	keep*.go, replay.go                        histories, which keep acked messages; the position of a replay
//	origin.go                                  where a forwarded dead letter came from
//	subqueue.go, group.go, turns.go            subqueues: message groups, priorities and fair tenants
//	priority.go, fifodelay.go                  the priority of a message; delays that keep a group of SQS in order
//	tenantlimit.go, awaitretry.go              the leases of one tenant; a queue that waits for a retry
//	available.go                               the order in which consumers are served
//	rotation.go                                which consumer gets a message
//	isolation.go                               messages that may crash their consumers
//	idindex.go                                 where the message with an ID is
//	overflow.go, capacity.go                   full queues; messages that never fit
//	queueshares.go                             each user's share of the limits for queues
//	access.go                                  users, and what ends when they lose a right
//	certificates.go                            whether a user may log in with a certificate
//	feeds.go                                   the owners of subscriptions, bindings, schedules and dead-letter targets
//	policies.go                                RabbitMQ's policies and operator policies
//	policychanges.go                           changes of policies that are not finished
//	catalog.go, ownership.go                   shards: the layout, generations, and the names that a shard owns
//	options.go, labels.go                      labels and the dead-letter target of a queue
//	rules.go, lifetime.go, readylimit.go       its other options: owner, auto-delete, expiry, limits of ready messages
//	refusedletters.go                          dead letters that count against these limits
//	bodylimit.go                               limits that count only bodies
//	dedup.go, dedupwindow.go                   deduplication
//	unique*.go, package unique                 unique jobs: IDs that are taken while their messages are in the queue
//	topic.go, request.go                       subscriptions; requests and their answers
//	snssubscriptions.go                        conditional changes of SNS subscriptions, and those without a queue
//	route.go, router.go                        routed messages; the queues that an exchange and keys lead to
//	notification.go, fifotopic.go              the copies of a publish through SNS; the IDs of a FIFO topic
//	deliverytime.go                            the header with which an AMQP publisher delays a message
//	exchanges*.go, package exchange            exchanges and bindings
//	schedules*.go, package schedule            recurring messages
//	take.go                                    leases of a user, which need no session
//	takerepeat.go                              takes that are repeated with an attempt ID
//	breaker*.go, probe.go                      circuit breakers, and the messages that they let through
//	throttle.go                                rate limits
//	pace.go, deathsahead.go                    slow first deliveries while failures fill the memory
//	brake.go                                   the same for all queues of a shard, and trims that wait
//	unfinished.go                              the figures by which the leader paces and brakes
//
// The package is part of the server and no library for users: its names may change.
package fsm
