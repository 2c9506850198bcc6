package broker

import (
	"context"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// gateway connects like the AMQP server does for each of its clients.
func (s *stage) gateway(b *Broker) *client.Conn {
	dial := func(context.Context, string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		go b.ServeAs(theirs, access.Principal{User: access.AnonymousUser}, ProtocolAMQP, "page", AMQPClient{})
		return ours, nil
	}
	conn, err := client.Dial(s.t.Context(), "ferry://node:7700", client.WithDialer(dial), client.WithFollowLeader(false), client.WithFixedSession(nil))
	require.NoError(s.t, err)
	s.t.Cleanup(func() { require.NoError(s.t, conn.Close()) })
	return conn
}

func TestFirstPublishSharesTheEntryOfItsSession(t *testing.T) {
	lettersTest(t, command.VersionServed, func(t *testing.T, s *takeStage) {
		s.declare("q", client.QueueSettings{}, client.QueueOptions{})
		for _, b := range []*Broker{s.a, s.b} {
			time.Sleep(time.Second)
			before, _ := s.g.counted()
			_, err := s.gateway(b).Publish(t.Context(), "q", client.Message{})
			require.NoError(t, err)
			after, _ := s.g.counted()
			require.Equal(t, 1, after-before, "entries")
		}
	})
}

func TestFirstPublishWaitsForAHeldQueue(t *testing.T) {
	tightTest(t, []string{"full", "other"}, func(t *testing.T, s *tightStage) {
		s.fillQueue("full")
		confirms := make(chan error, 2)
		for _, b := range []*Broker{s.a, s.b} {
			require.NoError(t, s.gateway(b).PublishAsync(s.ctx, "full", s.message, func(_ client.Receipt, err error) { confirms <- err }))
			time.Sleep(time.Second)
			require.Zero(t, len(confirms), "the message has passed the hold")
			require.NoError(t, s.send(s.gateway(b), "other"))
		}
		_, err := s.near.PurgeQueue(s.ctx, "full")
		require.NoError(t, err)
		require.NoError(t, nextOf(t, confirms))
		require.NoError(t, nextOf(t, confirms))
		q, err := s.near.Queue(s.ctx, "full")
		require.NoError(t, err)
		require.EqualValues(t, 2, q.Ready)
	})
}

// The leader changes while the entry with the session and its first operation is in flight.
func TestFirstOperationSurvivesAChangeOfLeader(t *testing.T) {
	for name, fate := range map[string]error{
		"committed": nil,
		"lost":      transport.Errorf(api.CodeUnknownOutcome, "planned"),
		"refused":   transport.Errorf(api.CodeNotLeader, "planned"),
	} {
		for node := range 2 {
			t.Run(fmt.Sprint(name, " at node ", node), func(t *testing.T) {
				lettersTest(t, command.VersionCurrent, func(t *testing.T, s *takeStage) {
					s.declare("q", client.QueueSettings{}, client.QueueOptions{})
					disturbed := func() *client.Conn {
						time.Sleep(5 * time.Second)
						s.g.hold()
						time.AfterFunc(100*time.Millisecond, func() {
							s.b.LeaderChanged(0, transport.GroupInfo{}, false)
							synctest.Wait()
							s.g.release(fate)
							s.changeLeader()
						})
						return s.gateway([]*Broker{s.a, s.b}[node])
					}
					conn, bodies, confirms := disturbed(), []string{"1", "2", "3"}, make(chan error, 3)
					for _, body := range bodies {
						require.NoError(t, conn.PublishAsync(t.Context(), "q", client.Message{Body: []byte(body)}, func(_ client.Receipt, err error) { confirms <- err }))
					}
					for range bodies {
						require.NoError(t, nextOf(t, confirms))
					}
					taken, err := disturbed().Take(t.Context(), "q", client.TakeOptions{})
					require.NoError(t, err)
					require.Len(t, taken, 1)
					require.Equal(t, "1", string(taken[0].Body))
					require.Equal(t, bodies[1:], s.stream(disturbed(), client.StreamOptions{Credit: 10}, nil).bodies())
				})
			})
		}
	}
}
