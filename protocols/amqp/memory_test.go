package amqp

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// smallNode has pools of 8 MiB for publishes and for deliveries.
const smallNode = 64 << 20

var noHeartbeats = frame.ConnectionTuneOk{ChannelMax: usual.ChannelMax, FrameMax: usual.FrameMax}

// fill uses a pool up to so many eighths.
func fill(p *budget.Pool, eighths int64) *budget.Account {
	a := p.Open(nil)
	a.Force(int(p.Limit()/8*eighths - p.Used()))
	return a
}

func TestAPublishWaitsForMemoryAndASmallOnePasses(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		others := fill(&s.port.o.Budget.Publishes, 7)
		c := s.connect(usual)
		c.write(message(1, "large", strings.Repeat("x", 500_000)))
		s.connect(usual).write(message(1, "small", "y"))
		require.Equal(s, []string{"publish small y"}, s.happened())
		require.Contains(s, next[*frame.ConnectionBlocked](c, 0).Reason, "memory")

		others.Close()
		next[*frame.ConnectionUnblocked](c, 0)
		require.Equal(s, []string{"publish large xxxxxxxxxx"}, s.happened())
		require.Zero(s, s.port.o.Budget.Publishes.Used())
	})
}

func TestBlockedPublishersLeaveMemoryForOtherShards(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		const unanswered = 7 << 20 / 2
		large := strings.Repeat("x", 500_000)
		s.connect(usual)
		first := s.options
		first.shared.Inflow.Add(unanswered, 0)
		s.connect(usual).write(message(1, "alarm", large))
		s.connect(usual).write(message(1, "other", large))
		require.Empty(s, s.happened())

		first.blocked("low on disk")
		s.connect(usual).write(message(1, "alarm", large))
		time.Sleep(time.Minute)
		require.Equal(s, []string{"publish other xxxxxxxxxx"}, s.happened())

		first.blocked("")
		first.shared.Inflow.Add(-unanswered, 0)
		time.Sleep(2 * yieldPause)
		require.Len(s, s.happened(), 2)
		require.Zero(s, s.port.o.Budget.Publishes.Used())
	})
}

// blockWith adds a blocked connection that holds so many eighths of the pool for publishes.
func (s *scene) blockWith(eighths int) {
	s.connect(noHeartbeats)
	s.options.blocked("queue alarm is held")
	s.options.shared.Inflow.Add(int(s.port.o.Budget.Publishes.Limit())/8*eighths, 0)
}

func TestOnlyPublishesThatTheLeaderWouldRefuseYield(t *testing.T) {
	for _, body := range []string{"0123456789", strings.Repeat("0123456789", 50_000)} {
		withMemory(t, 8, smallNode, func(s *scene) {
			s.blockWith(8) // as when many large messages were under way
			other := s.connect(noHeartbeats)
			for range 2 {
				s.connect(noHeartbeats).write(message(1, "alarm", body))
				time.Sleep(time.Minute)
				other.write(message(1, "beside", body), message(1, "beside", body))
				require.Equal(s, []string{"asked about beside", "publish beside 0123456789", "publish beside 0123456789"}, s.happened())
			}
		})
	}
}

func TestBlockedPublishesGetLittleOfAnEmptyPool(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		s.blockWith(1)
		s.connect(usual).write(message(1, "alarm", strings.Repeat("x", 50_000)))
		require.Empty(s, s.happened())
	})
}

func TestAConsumerAcksBehindASmallHeldPublish(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		s.blockWith(6)
		c := s.connect(usual)
		c.open(2)
		c.send(2, &frame.BasicConsume{})
		s.happened()
		c.write(message(1, "alarm", "x"), method(2, &frame.BasicAck{DeliveryTag: 1}))
		require.Len(s, s.happened(), 2)
	})
}

func TestInterleavedMessagesDoNotWaitForEachOther(t *testing.T) {
	withMemory(t, 20, smallNode, func(s *scene) {
		const clients, size = 12, 500_000
		var all []*rawClient
		for range clients {
			c := s.connect(usual)
			c.open(2)
			c.write(publish, header(1, size))
			all = append(all, c)
		}
		synctest.Wait()
		require.Positive(s, s.port.o.Budget.Publishes.Waiting())
		for _, c := range all {
			c.write(message(2, "k", strings.Repeat("x", size)), slices.Repeat(body(1, strings.Repeat("x", size/5)), 5))
		}
		require.Len(s, s.happened(), 2*clients)
	})
}

func TestHalfSentMessagesLoseTheirMemoryOnlyWhenOthersNeedIt(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		var silent []*rawClient
		for i := range uint64(3) {
			silent = append(silent, s.connect(usual))
			silent[i].write(publish, header(1, 1_000_000-i))
		}
		time.Sleep(10 * budget.StallTime)
		require.Empty(s, s.happened())

		silent[0].write(heartbeat)
		s.connect(usual).write(message(1, "whole", strings.Repeat("x", 1_000_000)))
		silent[0].wantClose(frame.ConnectionForced, "does not finish")
		require.Equal(s, []string{"channel closed", "session closed", "publish whole xxxxxxxxxx"}, s.happened())
	})
}

func TestHalfSentFramesCountAndLoseTheirMemoryWhenOthersNeedIt(t *testing.T) {
	for _, kind := range []frame.Type{frame.TypeMethod, frame.TypeHeader, frame.TypeBody} {
		withMemory(t, 100, smallNode, func(s *scene) {
			const clients, size = 70, 120_000
			b := s.port.o.Budget
			var silent []*rawClient
			for range clients {
				silent = append(silent, s.connect(usual))
			}
			idle := b.Connections.Used()
			for _, c := range silent {
				c.write(frame.Append(nil, frame.Frame{Type: kind, Channel: 1, Payload: make([]byte, size)})[:size/2])
			}
			synctest.Wait()
			require.GreaterOrEqual(s, b.Connections.Used()-idle+b.Publishes.Used(), int64(clients-b.Publishes.Waiting())*size)
			require.LessOrEqual(s, b.Publishes.Used(), b.Publishes.Limit())

			c := s.connect(usual)
			c.write(message(1, "small", "y"))
			require.Equal(s, []string{"publish small y"}, s.happened())
			c.write(message(1, "large", strings.Repeat("x", 500_000)))
			time.Sleep(20 * budget.StallTime)
			require.Contains(s, s.happened(), "publish large xxxxxxxxxx")
			require.Positive(s, b.Publishes.Evictions())
		})
	}
}

func TestLargeFramesPassWithoutABorrowedBuffer(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		c := s.connect(usual)
		defer fill(&s.port.o.Budget.Connections, 8).Close()
		headers := table.Table{}.With("a", table.Text(strings.Repeat("h", 50_000)))
		properties := append(binary.BigEndian.AppendUint32([]byte{0x20, 0}, uint32(len(headers))), headers...)
		c.write(frame.AppendContent(method(1, &frame.BasicPublish{RoutingKey: "k"}), 1, properties, []byte(strings.Repeat("x", 500_000)), frameMax))
		require.Equal(s, []string{"publish k xxxxxxxxxx"}, s.happened())
		require.Zero(s, s.port.o.Budget.Publishes.Used())
	})
}

func TestUnreadReturnsStayWithinTheBudget(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		deaf, pool := s.connect(usual), &s.port.o.Budget.Deliveries
		returned := frame.AppendContent(method(1, &frame.BasicPublish{Mandatory: true}), 1, nil, make([]byte, 100_000), frameMax)
		deaf.write(slices.Repeat(returned, 200))
		require.Empty(s, s.happened())
		require.InEpsilon(s, pool.Limit(), pool.Used(), 0.3)

		time.Sleep(2 * budget.StallTime)
		require.Zero(s, pool.Used())
		require.Equal(s, []string{"channel closed", "session closed"}, s.happened(), "its messages get no failure")
	})
}

func TestAnEvictedSocketStaysOpenForItsMessagesWithoutAcks(t *testing.T) {
	for open, withoutAcks := range []bool{false, true} {
		withMemory(t, 8, smallNode, func(s *scene) {
			busy, pool := s.connect(noHeartbeats), &s.port.o.Budget.Deliveries
			if withoutAcks {
				s.link.SentWithoutAcks.Add(1)
			}
			for range pool.Limit() >> 20 {
				s.link.SendContent(&frame.BasicDeliver{}, nil, make([]byte, 1<<20), nil, nil)
			}
			require.True(s, pool.Open(nil).Wait(nil, 0))
			time.Sleep(time.Minute)
			require.Equal(s, []string{"channel closed", "session closed"}, s.happened())
			require.Equal(s, open, s.port.sockets.count())
			require.Equal(s, open, s.unsent)

			busy.hangUp()
			synctest.Wait()
			require.Zero(s, s.port.sockets.count())
		})
	}
}

func TestWithoutMemoryConnectionsAndThenChannelsAreRefused(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		c, pool := s.connect(usual), &s.port.o.Budget.Connections
		defer fill(pool, 7).Close()
		s.tuned(usual, "/").wantClose(frame.NotAllowed, "no memory for another connection")
		c.open(2)

		defer fill(pool, 8).Close()
		c.send(3, &frame.ChannelOpen{})
		c.wantClose(frame.NotAllowed, "no memory for another channel")
	})
}

// withLargeMessages plays on a node whose pools have room for few messages of largeBody.
func withLargeMessages(t *testing.T, play func(s *scene)) {
	withMemory(t, 20, 256<<20, func(s *scene) {
		s.port.o.MessageMax, s.port.o.BodyMax = api.MaxMessageBytesV4, api.MaxBodyBytesV4
		play(s)
	})
}

const largeBody = 9 << 20

func TestInterleavedLargeMessagesWaitNeitherForEachOtherNorForSmallOnes(t *testing.T) {
	withLargeMessages(t, func(s *scene) {
		b := s.port.o.Budget
		var all []*rawClient
		for b.LargeIn.Waiting() == 0 {
			c := s.connect(usual)
			c.open(2)
			c.write(publish, header(1, largeBody))
			all = append(all, c)
			synctest.Wait()
		}
		require.Greater(s, b.LargeIn.Used(), b.LargeIn.Limit())
		s.connect(usual).write(message(1, "small", strings.Repeat("x", 500_000)))
		require.Len(s, s.happened(), 1)

		defer fill(&b.Publishes, 9).Close()
		bodyFrames := frame.AppendContent(nil, 1, nil, make([]byte, largeBody), frameMax)[len(frame.AppendHeader(nil, 1, frame.Header{})):]
		for _, c := range all {
			c.write(message(2, "small", "x"), message(2, "k", strings.Repeat("x", 2<<20)), bodyFrames)
		}
		require.Len(s, s.happened(), 4*len(all), "three publishes and a question each")
		require.Zero(s, b.LargeIn.Used())
	})
}

func TestATransactionAboveOneMiBWaitsForThePoolOfLargeMessages(t *testing.T) {
	withLargeMessages(t, func(s *scene) {
		pool, c, part := &s.port.o.Budget.LargeIn, s.connect(usual), message(1, "k", strings.Repeat("x", 400_000))
		others := fill(pool, 9)
		c.send(1, &frame.TxSelect{})
		c.write(part, part, method(1, &frame.TxCommit{}), part, part)
		synctest.Wait()
		require.Zero(s, pool.Waiting(), "each transaction is small")
		s.happened()

		go c.write(part)
		synctest.Wait()
		require.Equal(s, 1, pool.Waiting())
		others.Close()
		require.Equal(s, []string{"publish k xxxxxxxxxx"}, s.happened())
	})
}

func TestTheFirstLargePublishToAHeldQueueStaysInItsSocket(t *testing.T) {
	withLargeMessages(t, func(s *scene) {
		pool, c := &s.port.o.Budget.LargeIn, s.connect(noHeartbeats)
		c.write(method(1, &frame.BasicPublish{RoutingKey: "alarm"}), header(1, largeBody))
		synctest.Wait()
		require.Zero(s, pool.Used())
		require.Positive(s, pool.Resting(), "the budget knows of the blocked publisher")
		next[*frame.ConnectionBlocked](c, 0)

		s.connect(usual).write(message(1, "beside", strings.Repeat("x", largeBody)))
		require.Contains(s, s.happened(), "publish beside xxxxxxxxxx")
	})
}

func TestHalfSentLargeMessagesLoseTheirMemoryWhenOthersNeedIt(t *testing.T) {
	withLargeMessages(t, func(s *scene) {
		for range 4 {
			s.connect(usual).write(publish, header(1, largeBody))
		}
		s.connect(usual).write(message(1, "whole", strings.Repeat("x", largeBody)))
		require.Equal(s, []string{"asked about whole"}, s.happened())
		time.Sleep(20 * budget.StallTime)
		require.Contains(s, s.happened(), "publish whole xxxxxxxxxx")
	})
}

func TestAnUnreadLargeMessageCountsInItsPoolUntilOthersNeedIt(t *testing.T) {
	withLargeMessages(t, func(s *scene) {
		b, began := s.port.o.Budget, time.Now()
		s.connect(noHeartbeats)
		for range 3 {
			s.link.SendContent(&frame.BasicDeliver{}, nil, make([]byte, largeBody), nil, nil)
		}
		time.Sleep(10 * budget.StallTime)
		require.EqualValues(s, 3*largeBody, b.LargeOut.Used())
		require.Less(s, b.Deliveries.Used(), int64(largeBody))

		other := b.LargeOut.Open(nil)
		defer other.Close()
		require.True(s, other.Wait(nil, largeBody))
		require.GreaterOrEqual(s, time.Since(began), 30*time.Second)
		require.EqualValues(s, 1, b.LargeOut.Evictions())
	})
}

// pausedWorker returns a client that has read the first frame of a body, and no more while its pool was short.
func (s *scene) pausedWorker(pool *budget.Pool, body []byte) (_ *rawClient, read []byte) {
	c := s.connect(noHeartbeats)
	s.link.SendContent(&frame.BasicDeliver{}, nil, body, &client.MessageID{Index: 1}, func() { s.note("written") })
	next[*frame.BasicDeliver](c, 1)
	c.frame()
	read = bytes.Clone(c.frame().Payload)
	others := fill(pool, 7)
	defer others.Close()
	waiter := pool.Open(nil)
	defer waiter.Close()
	go waiter.Wait(nil, len(body))
	time.Sleep(2 * budget.StallTime)
	require.Equal(s, len(body), waiter.Held(), "another client has the memory of the body")
	return c, read
}

func TestABusyWorkerGivesUpItsMemoryAndStillGetsItsMessage(t *testing.T) {
	for pool, size := range map[string]int{"deliveries": 500_000, "large_out": 5_000_000} {
		withLargeMessages(t, func(s *scene) {
			body := make([]byte, size)
			rand.Read(body)
			c, read := s.pausedWorker(s.port.o.Budget.Pools()[pool], body)
			time.Sleep(time.Hour)
			require.Empty(s, s.happened())

			elected := time.Now().Add(3 * time.Second)
			s.leased = func() ([]byte, error) {
				if time.Now().Before(elected) {
					return nil, api.CodeNoLeader
				}
				return body, nil
			}
			for len(read) < size {
				read = append(read, c.frame().Payload...)
			}
			require.True(s, bytes.Equal(body, read))
			require.Equal(s, []string{"written"}, s.happened())
			require.Zero(s, s.port.o.Budget.Pools()[pool].Used())
		})
	}
}

func TestAConnectionEndsIfItsShedMessageWasDeleted(t *testing.T) {
	withLargeMessages(t, func(s *scene) {
		s.leased = func() ([]byte, error) { return nil, nil }
		c, _ := s.pausedWorker(&s.port.o.Budget.LargeOut, make([]byte, 2<<20))
		for err := error(nil); err == nil; {
			_, err = c.frames.Next()
		}
		require.Equal(s, []string{"channel closed", "session closed"}, s.happened(), "its messages get no failure")
	})
}

func TestAWorkerHasTimeToFinishItsTransaction(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		const uncommitted = 3 << 20
		worker := s.connect(noHeartbeats)
		worker.send(1, &frame.TxSelect{})
		s.link.Inflow.Add(uncommitted, uncommitted)
		require.Equal(s, []string{"tx.select"}, s.happened())
		s.connect(noHeartbeats).write(message(1, "large", strings.Repeat("x", 1_000_000)))
		s.connect(noHeartbeats).write(message(1, "small", "y"))
		time.Sleep(29 * time.Second)
		require.Equal(s, []string{"publish small y"}, s.happened())

		worker.wantClose(frame.ConnectionForced, "does not finish")
		require.Contains(s, s.happened(), "publish large xxxxxxxxxx")
	})
}
