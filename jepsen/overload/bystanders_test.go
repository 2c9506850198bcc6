//go:build e2e && linux

package overload

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// busyWorkers read nothing for 20 s, like pika during a job, while more is on its way to them than the pools
// hold. They must keep their connections, and a client that reads must get its messages meanwhile.
func busyWorkers(s *scene) {
	const workers, messages, job = 40, 4, 20 * time.Second
	queues := s.fanout(workers+1, nil)
	s.broadcast(messages-2, 1_000_000)
	s.broadcast(2, 3_000_000)
	var received atomic.Int64
	done := make(chan struct{})
	s.each(workers, func(i int) error {
		l, err := s.connect(dialPausing(done))
		if err == nil {
			s.background(func() error { return l.consume(s.ctx, queues[i], func([]byte) { received.Add(1) }) })
		}
		return err
	})
	worked := time.After(job)
	time.Sleep(2 * time.Second)
	s.await(s.consume(queues[workers:]), messages)
	<-worked
	close(done)
	s.await(&received, workers*messages)
}

// The queue that has messages when the alarm begins.
const (
	backlogQueue    = "q0"
	backlogMessages = 20
)

// raiseAlarm fills backlogQueue, and starts the only node again with a disk alarm.
func (s *scene) raiseAlarm() {
	s.fanout(1, nil)
	s.broadcast(backlogMessages, 1000)
	n := s.cluster.Nodes()[0]
	require.NoError(s.t, n.Stop(s.ctx))
	n.Use(s.cluster.Program, []string{"--disk-low", "1000000GiB"})
	s.cluster.Rejoin(s.t, s.admin, n)
}

// departedPublishers connect for one message, as web requests in PHP do, and through AMQP.
// They try once more, and leave. They are more than the node can hold, and consumers must still get in.
func departedPublishers(s *scene) {
	const publishers, consumers = 1600, 20
	s.each(publishers, func(int) error {
		socket, err := dial(s.ctx, s.at.amqp)
		if err != nil {
			return err
		}
		defer socket.Close()
		return s.publishBlocked(socket)
	})
	s.await(s.consume(slices.Repeat([]string{backlogQueue}, consumers)), backlogMessages)
}

func (s *scene) publishBlocked(socket net.Conn) error {
	conn, err := amqp.DialConfig("amqp://"+s.at.amqp, amqp.Config{Heartbeat: time.Minute, Dial: func(_, _ string) (net.Conn, error) { return socket, nil }})
	if err != nil {
		return err
	}
	blocked := conn.NotifyBlocked(make(chan amqp.Blocking, 8))
	channel, err := conn.Channel()
	if err != nil {
		return err
	}
	publish := func() error {
		return channel.Publish("", backlogQueue, false, false, amqp.Publishing{Body: bodyOf(200)})
	}
	if err := publish(); err != nil {
		return err
	}
	select {
	case <-blocked:
		return publish()
	case <-s.ctx.Done():
		return context.Cause(s.ctx)
	}
}
