//go:build e2e && linux

package overload

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// overload is a row of the table.
type overload struct {
	name  string
	load  func(*scene)
	fills bool   // stored messages may fill the node, which then refuses the neighbour too
	alarm bool   // the node has a backlog, and a disk alarm that does not end
	only  string // a part of the names of its cells; "": all

	patience time.Duration // for its load; 0: the usual one
	mixed    bool          // its first node runs the last release
	// confined puts the nodes under the kernel's limit. Beside a backlog that fills its memory, a node lets garbage
	// exceed --memory-limit if the machine has more.
	confined bool
}

var overloads = []overload{
	{name: "burst", load: burst},
	{name: "large", load: largeBodies},
	{name: "stall", load: stalledReaders(20, 500_000)},
	{name: "stall-small", load: stalledReaders(1000, 10_000), only: "amqp10"},
	{name: "stall-large", load: stalledReaders(4, 3_000_000), only: "amqp10"},
	{name: "held-small", load: blockedWorker(10_000), only: "amqp10", confined: true}, // in 0-9-1 the acks of a blocked connection wait
	{name: "held-large", load: blockedWorker(3_000_000), only: "amqp10", confined: true},
	{name: "fanout", load: wideFanout},
	{name: "notifications", load: largeNotifications, only: "sqs", patience: 3 * time.Minute},
	{name: "idle", load: idleConnections},
	{name: "letters", load: multiplyingLetters, fills: true},
	{name: "busy", load: busyWorkers, only: "amqp"}, // the other clients read while they work
	{name: "departed", load: departedPublishers, fills: true, alarm: true, only: "single"},
}

// cell is an overload through one protocol.
type cell struct {
	via      string // "single": the only node; "follower": one of three that does not lead
	overload overload
	protocol protocol
}

func (c cell) name() string { return c.via + "/" + c.overload.name + "/" + c.protocol.name }

func table() (cells []cell) {
	for _, via := range []string{"single", "follower"} {
		for _, o := range overloads {
			for _, p := range protocols {
				if c := (cell{via, o, p}); strings.Contains(c.name(), o.only) {
					cells = append(cells, c)
				}
			}
		}
	}
	return cells
}

// The slice has each protocol, and each overload but the slow "busy", "notifications" and "held", at least once and in
// one size.
func TestSliceOfOverloads(t *testing.T) {
	binary, cells := nodestest.Binary(t), table()
	for _, name := range []string{
		"single/burst/amqp", "single/large/http", "single/stall/amqp", "follower/stall/native",
		"single/fanout/sqs", "single/idle/amqp", "single/letters/native", "single/departed/amqp",
		"single/stall-small/amqp10",
	} {
		c := cells[slices.IndexFunc(cells, func(c cell) bool { return c.name() == name })]
		t.Run(name, func(t *testing.T) { c.run(t, binary) })
	}
}

func (c cell) run(t *testing.T, binary string) {
	s := newScene(t, binary, c)
	if c.overload.alarm {
		s.raiseAlarm()
	}
	s.checkMemory = watchMemory(t, limitMiB, s.cluster.Nodes()...)
	defer func() { s.checkMemory() }()
	func() {
		defer s.dismissClients()
		if !c.overload.fills {
			defer s.watchNeighbour()()
		}
		c.overload.load(s)
	}()
	if !c.overload.alarm {
		s.pass("afterwards", 2, 10, 500_000)
	}
}

func burst(s *scene) { s.pass("burst", 8, 400, 100_000) }

func largeBodies(s *scene) { s.pass("large", 150, 2, 1_000_000) }

// stalledReaders returns a load that offers each message to 100 clients that do not read: about 1 GB in all.
// A client that reads must get its messages meanwhile.
func stalledReaders(messages, size int) func(*scene) {
	const stalled = 100
	return func(s *scene) {
		queues := s.fanout(stalled+1, nil)
		s.broadcast(messages, size)
		s.each(stalled, func(i int) error {
			l, err := s.connect(dialPausing(nil))
			if err == nil {
				s.background(func() error {
					_ = l.consume(s.ctx, queues[i], func([]byte) {}) // the node may close it
					return nil
				})
			}
			return err
		})
		time.Sleep(2 * time.Second)
		s.await(s.consume(queues[stalled:]), messages)
	}
}

func wideFanout(s *scene) {
	const consumers, messages = 500, 3
	received := s.consume(s.fanout(consumers, nil))
	s.broadcast(messages, 500_000)
	s.await(received, consumers*messages)
}

// idleConnections opens connections of which every fourth waits for messages. The node may refuse some by name.
func idleConnections(s *scene) {
	const connections, least = 4000, 1000
	queues := s.fanout(4, nil)
	var accepted atomic.Int64
	s.each(connections, func(i int) error {
		l, err := s.connect(dial)
		if err == nil && accepted.Add(1)%4 == 0 {
			s.background(func() error { return unlessRefused(l.consume(s.ctx, queues[i%len(queues)], func([]byte) {})) })
		}
		return unlessRefused(err)
	})
	s.t.Logf("%d of %d connections were accepted", accepted.Load(), connections)
	require.GreaterOrEqual(s.t, accepted.Load(), int64(least))
	time.Sleep(2 * time.Second) // an alarm would have begun by then
}

func unlessRefused(err error) error {
	if errors.Is(err, errRefused) {
		return nil
	}
	return err
}

// multiplyingLetters lets messages expire into the fanout of their own queues, until these are deleted.
func multiplyingLetters(s *scene) {
	queues := s.fanout(40, fields{"ttl": "100ms", "expired-to-dlq": true, "dead-letter-exchange": exchange})
	l, err := s.connect(dial)
	require.NoError(s.t, err)
	require.NoError(s.t, l.publish(s.ctx, queues[0], bodyOf(10), 1))
	time.Sleep(12 * time.Second)
	s.each(len(queues), func(i int) error { return s.admin.DeleteQueue(s.ctx, queues[i]) })
}
