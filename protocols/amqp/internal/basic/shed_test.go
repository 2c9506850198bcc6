package basic_test

import (
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/basic"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/declare"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// slowSocket has no room until it is opened.
type slowSocket struct {
	t      *testing.T
	bodies chan string

	mu     sync.Mutex
	room   int
	resume func()
}

func (s *slowSocket) Room() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.room
}

func (s *slowSocket) WhenRoom(resume func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resume = resume
}

func (s *slowSocket) open() (resume func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.room = 1 << 20
	return s.resume
}

func (s *slowSocket) Send(...frame.Method)       {}
func (s *slowSocket) Fail(err error, _ frame.ID) { s.t.Error(err) }

func (s *slowSocket) TimeOut(queue, _ string, _ time.Duration) { s.t.Error("timeout in", queue) }

func (s *slowSocket) SendContent(_ frame.Method, _, body []byte, _ *client.MessageID, _ func()) bool {
	s.bodies <- string(body)
	return true
}

func TestShedMessagesComeAgainWholeAndInOrder(t *testing.T) {
	t.Parallel()
	const before, count = 100, 150
	n, ctx := amqptest.Start(t), t.Context()
	for _, noAck := range []bool{false, true} {
		queue := "q" + strconv.FormatBool(noAck)
		_, err := n.Channel().QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
		publish := func(from, to int) {
			for i := from; i < to; i++ {
				_, err := n.Conn.Publish(ctx, queue, client.Message{Body: []byte(strconv.Itoa(i))})
				require.NoError(t, err)
			}
		}
		b, socket := budget.New(budget.Options{}), &slowSocket{t: t, bodies: make(chan string, 2*count)}
		link := &channel.Link{Sender: socket, Closer: socket, Connection: &channel.Connection{
			Context: ctx, Flushing: ctx, Client: n.Conn, Vhost: vhost.Default, Budget: b, HeldBack: channel.OpenAccounts(&b.Deliveries, &b.LargeOut, budget.Client{}), Socket: socket,
			Blocked: func() bool { return false },
		}}
		ch := basic.NewChannel(link, new(basic.Shared), declare.NewChannel(link, declare.NewShared(link.Connection)))
		require.NoError(t, ch.Handle(ctx, &frame.BasicConsume{Queue: queue, NoAck: noAck}))
		publish(0, before)
		require.Positive(t, link.HeldBack.Small.Held())

		b.Deliveries.Open(nil).Force(int(b.Deliveries.Limit()))
		require.Eventually(t, func() bool { return link.HeldBack.Small.Held() == 0 }, amqptest.Patience, 10*time.Millisecond)
		go socket.open()()
		publish(before, count)
		for i := range count {
			require.Equal(t, strconv.Itoa(i), amqptest.Receive(t, socket.bodies))
		}
		ch.Close(ctx, basic.ClosedByBroker)
		require.Empty(t, socket.bodies)
		require.Zero(t, link.HeldBack.Small.Held())
		require.Zero(t, b.Connections.Used())
	}
}
