// Package watch lets clients wait until a take would get messages, without a log entry.
//
// A take fetches messages from a queue once, without a consumer. Each take costs a log entry, even if the queue
// is empty. So a client that polls sends a watch first, and takes only when the watch reports messages.
//
// The replica of a follower is late, so the leader of the queue's shard decides. The package only
// reads the state. It never checks a right, and knows no connection of a client.
//
// The leader confirms its leadership with a majority only before it answers "empty" to a watch that does not
// wait. A stale "there are messages" does no harm, because the take that follows goes through the log.
//
//   - set.go has the watches of one connection, and their limits.
//   - shard.go takes a watch to the leader of its shard, and ends it when the leader changes.
//   - relay.go has both halves of the way between two nodes.
//   - board.go is the leader's part: it decides which watches to wake.
//   - polled.go knows the queues that had a take or watch in the last minute.
//
// A watch is a goroutine that waits, on its client's node and on the leader. Nothing else runs while
// no watched queue has a ready message.
package watch
