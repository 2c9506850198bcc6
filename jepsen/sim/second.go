package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
)

const (
	secondGroup uint32 = 1
	secondQueue        = "second"
	secondEvery        = 200 * time.Millisecond // between two publishes
	secondFloor        = 10                     // confirmed messages that a run needs
)

// secondLoad publishes numbers to a queue of the second group. In the end the queue must have every
// confirmed one, once and in order.
type secondLoad struct {
	p     *simulation
	conn  *client.Conn
	stop  chan struct{}
	ended chan struct{}

	// The publisher owns these until it has ended.
	sent      int
	confirmed []int
}

// startSecondGroup gives every host a replica of the second group, and starts its client.
func (p *simulation) startSecondGroup() (*secondLoad, error) {
	create := transport.Control{Kind: transport.ControlCreateShard, Body: transport.Marshal(&transport.ShardChange{Shard: secondQueue, Names: []string{secondQueue}})}
	if _, err := p.w.Hosts[0].life.Load().cluster.Control(p.ctx, create); err != nil {
		return nil, fmt.Errorf("create the second shard: %w", err)
	}
	if err := p.await(wholeIn, "the second group whole", p.whole); err != nil {
		return nil, err
	}
	s := &secondLoad{p: p, stop: make(chan struct{}), ended: make(chan struct{})}
	var err error
	if s.conn, err = client.Dial(p.ctx, p.w.url(0), client.WithDialer(s.dial)); err != nil {
		return nil, err
	}
	if err := s.conn.CreateQueue(p.ctx, secondQueue, client.QueueSettings{}); err != nil {
		return nil, errors.Join(err, s.conn.Close())
	}
	go s.publish()
	return s, nil
}

func (s *secondLoad) publish() {
	defer close(s.ended)
	for {
		select {
		case <-time.After(secondEvery):
		case <-s.stop:
			return
		}
		s.sent++
		ctx, cancel := context.WithTimeout(s.p.ctx, settlesIn)
		_, err := s.conn.Publish(ctx, secondQueue, client.Message{Body: []byte(strconv.Itoa(s.sent))})
		cancel()
		if err == nil {
			s.confirmed = append(s.confirmed, s.sent)
		}
	}
}

// finish ends the publisher, and checks the replicas and the queue.
func (s *secondLoad) finish() (err error) {
	close(s.stop)
	<-s.ended
	defer func() { err = errors.Join(err, s.conn.Close()) }()
	if err := s.p.await(wholeIn, "all replicas of the second group at one index", func() bool { return s.p.same(secondGroup) }); err != nil {
		return err
	}
	count, err := s.compareReplicas()
	if err != nil {
		return err
	}
	got, err := s.drain(count)
	if err != nil {
		return fmt.Errorf("drain the second group: %w", err)
	}
	s.p.trace.Note("second", "sent %d confirmed %d drained %d", s.sent, len(s.confirmed), len(got))
	return checkNumbers(s.confirmed, got)
}

// checkNumbers returns an error unless the numbers ascend and include the confirmed ones.
func checkNumbers(confirmed, got []int) error {
	if len(confirmed) < secondFloor {
		return fmt.Errorf("the second group has confirmed only %d messages", len(confirmed))
	}
	for i := 1; i < len(got); i++ {
		if got[i] <= got[i-1] {
			return fmt.Errorf("the second group has message %d after %d", got[i], got[i-1])
		}
	}
	for _, n := range confirmed {
		if _, found := slices.BinarySearch(got, n); !found {
			return fmt.Errorf("the second group has lost the confirmed message %d", n)
		}
	}
	return nil
}

// compareReplicas returns the number of messages in the queue, which must be equal on all hosts. The
// leader compares their digests all the time.
func (s *secondLoad) compareReplicas() (uint64, error) {
	var counts []uint64
	for _, h := range s.p.w.Hosts {
		l := h.life.Load()
		if l == nil {
			return 0, fmt.Errorf("%s does not run in the end", h.Name)
		}
		l.cluster.Group(secondGroup).View(func(v *fsm.View) {
			q, _ := v.Queue(secondQueue)
			counts = append(counts, q.Ready)
		})
	}
	if slices.Min(counts) != slices.Max(counts) {
		return 0, fmt.Errorf("the replicas of the second group have %v messages", counts)
	}
	return counts[0], nil
}

// drain returns the numbers of the first count messages.
func (s *secondLoad) drain(count uint64) (got []int, _ error) {
	ctx, cancel := context.WithTimeout(s.p.ctx, drainsIn)
	defer cancel()
	for d, err := range s.conn.Messages(ctx, secondQueue) {
		if err != nil {
			return nil, err
		}
		n, err := strconv.Atoi(string(d.Body))
		if err = errors.Join(err, d.Ack(ctx)); err != nil {
			return nil, err
		}
		if got = append(got, n); uint64(len(got)) == count {
			return got, nil
		}
	}
	return nil, ctx.Err()
}

// dial returns a connection to a node that seems to have only the second group. A client uses the lowest
// group in HelloOK.
func (s *secondLoad) dial(ctx context.Context, addr string) (net.Conn, error) {
	nc, err := s.p.w.Network.Host(clients).Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &secondConn{Conn: nc}, nil
}

// secondConn removes the other groups from the first frame that it reads.
type secondConn struct {
	net.Conn
	rest io.Reader // nil until the first frame is read
}

func (c *secondConn) Read(p []byte) (int, error) {
	if c.rest == nil {
		f, err := transport.ReadFrame(c.Conn, nil, 1<<20)
		if err != nil {
			return 0, err
		}
		var hello transport.HelloOK
		if f.Op == transport.OpHelloOK && hello.Decode(f.Payload) == nil {
			hello.Groups = slices.DeleteFunc(hello.Groups, func(g transport.GroupInfo) bool { return g.Group != secondGroup })
			f.Payload = hello.AppendTo(nil)
		}
		c.rest = io.MultiReader(bytes.NewReader(transport.AppendFrame(nil, f)), c.Conn)
	}
	return c.rest.Read(p)
}
