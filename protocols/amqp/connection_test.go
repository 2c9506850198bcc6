package amqp

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

var (
	publish   = method(1, &frame.BasicPublish{})
	heartbeat = frame.Append(nil, frame.Frame{Type: frame.TypeHeartbeat})
)

// violations are frames that close a connection with channel 1 and at most 10 channels.
var violations = []struct {
	wire []byte
	code uint16
	text string
}{
	{method(2, &frame.BasicQos{}), frame.ChannelError, "expected 'channel.open'"},
	{method(1, &frame.ChannelOpen{}), frame.ChannelError, "second 'channel.open'"},
	{method(11, &frame.ChannelOpen{}), frame.NotAllowed, "channel_max (10)"},
	{method(0, &frame.BasicQos{}), frame.ChannelError, "basic.qos"},
	{method(1, &frame.ConnectionClose{}), frame.CommandInvalid, "connection.close"},
	{method(1, &frame.BasicDeliver{}), frame.CommandInvalid, "basic.deliver"},
	{method(1, &frame.QueueDeclareOk{}), frame.CommandInvalid, "queue.declare-ok"},
	{method(1, &frame.BasicPublish{Immediate: true}), frame.NotImplemented, "immediate=true"},
	{method(1, &frame.ChannelFlow{}), frame.NotImplemented, "active=false"},
	{method(1, &frame.QueueDeclare{Arguments: []byte("\x01a?")}), frame.FrameError, "cannot decode queue.declare"},
	{header(1, 1), frame.UnexpectedFrame, "expected method frame"},
	{body(0, "x"), frame.UnexpectedFrame, "channel 0"},
	{slices.Concat(publish, body(1, "x")), frame.UnexpectedFrame, "expected content header"},
	{slices.Concat(publish, header(1, 1), publish), frame.UnexpectedFrame, "expected content body"},
	{slices.Concat(publish, header(1, 3), body(1, "xx"), body(1, "xx")), frame.FrameError, "longer than the 3 bytes"},
	{frame.AppendHeader(slices.Clone(publish), 1, frame.Header{Properties: []byte{0x80, 0, 9}}), frame.FrameError, "properties"},
	{[]byte("\x03\x00\x01\x7f\xff\xff\xff"), frame.FrameError, "frame_too_large"},
	{[]byte("\x08\x00\x00\x00\x00\x00\x00\x00"), frame.FrameError, "ends with"},
}

func TestAViolationClosesTheConnectionAfterItsSession(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		for _, v := range violations {
			c := s.connect(frame.ConnectionTuneOk{ChannelMax: 10})
			c.write(v.wire)
			c.wantClose(v.code, v.text)
			require.Equal(s, []string{"channel closed", "session closed"}, s.happened())
		}
	})
}

func TestMessagesOfSeveralChannelsMayInterleave(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		c.open(2)
		c.write(method(1, &frame.BasicPublish{RoutingKey: "a"}), header(1, 4), body(1, "12"), heartbeat, message(2, "b", "x"), body(1, ""), body(1, "34"), message(1, "c", ""))
		require.Equal(s, []string{"publish b x", "publish a 1234", "publish c "}, s.happened())
	})
}

func TestABodyIsSentInFramesOfTheNegotiatedSize(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c, sent := s.connect(frame.ConnectionTuneOk{FrameMax: frame.MinLimit}), bytes.Repeat([]byte("abc"), 10_000)
		c.write(frame.AppendContent(method(1, &frame.BasicPublish{Mandatory: true}), 1, nil, sent, frame.MinLimit))
		next[*frame.BasicReturn](c, 1)
		require.Equal(s, frame.TypeHeader, c.frame().Type)
		var got []byte
		for len(got) < len(sent) {
			f := c.frame()
			require.LessOrEqual(s, len(f.Payload)+frame.Overhead, frame.MinLimit)
			got = append(got, f.Payload...)
		}
		require.Equal(s, sent, got)
	})
}

func TestALargeMessageClosesItsChannelAtItsHeader(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		for _, size := range []uint64{sceneMessageMax - 1, 1<<64 - 1} { // the properties have 2 bytes
			c.write(message(1, "k", strings.Repeat("x", sceneMessageMax-2)), publish, header(1, size))
			m := c.wantChannelClose(1, frame.PreconditionFailed, "PRECONDITION_FAILED - message size")
			require.Equal(s, "basic.publish", m.Cause.String())
			c.write(body(1, "discarded"), message(1, "discarded", ""), method(1, &frame.ChannelCloseOk{}))
			c.open(1)
			require.Equal(s, []string{"publish k xxxxxxxxxx", "channel closed"}, s.happened())
		}
	})
}

func TestUnfinishedMessagesShareABudget(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		const fitting = channel.UnfinishedMax / 1_000_002
		for number := uint16(2); number <= fitting+1; number++ {
			c.open(number)
			c.write(method(number, &frame.BasicPublish{}), header(number, 1_000_000))
		}
		c.write(publish, header(1, 1_000_000))
		c.wantChannelClose(1, frame.PreconditionFailed, "16 MiB")

		for range 10 {
			c.write(body(2, strings.Repeat("x", 100_000)))
		}
		c.write(message(2, "next", strings.Repeat("y", 1_000_000)))
		require.Contains(s, s.happened(), "publish next yyyyyyyyyy")
	})
}

func TestAWaitingMethodHoldsUpOnlyItsChannel(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		c.open(2)
		c.write(method(1, &frame.QueueDeclare{Queue: "slow"}), message(1, "a", "1"), method(1, &frame.BasicAck{}), message(1, "b", "2"), message(2, "c", "3"))
		require.Equal(s, []string{"publish c 3"}, s.happened())
		next[*frame.QueueDeclareOk](c, 1)
		require.Equal(s, []string{"queue.declare", "publish a 1", "basic.ack", "publish b 2"}, s.happened())
	})
}

func TestCommandsBehindAWaitingMethodAreBounded(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		c.send(1, &frame.QueueDeclare{Queue: "slow"})
		for range 100 {
			c.write(message(1, "k", strings.Repeat("x", 100_000)))
		}
		synctest.Wait()
		require.Greater(s, c.out.Unwritten(), 100*100_000-queuedMax-1<<20)
		next[*frame.QueueDeclareOk](c, 1)
		require.Len(s, s.happened(), 101)
	})
}

func TestAClientThatDoesNotReadIsNotReadAndHoldsUpNoOther(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		const gets = 60
		deaf := s.connect(usual)
		link := s.link
		for range gets {
			deaf.send(1, &frame.BasicGet{})
		}
		require.Len(s, s.happened(), unwrittenMax>>20)
		require.Less(s, link.Socket.(*writer).Unwritten(), unwrittenMax+2<<20)
		deaf.write(heartbeat)
		synctest.Wait()
		require.Equal(s, 1.0, valueOf(s.port.metrics.stalled))

		s.connect(usual).write(message(1, "other", ""))
		require.Equal(s, []string{"publish other "}, s.happened())
		for range gets {
			next[*frame.BasicGetOk](deaf, 1)
		}
	})
}

func TestAMessageCountsAsWrittenWhenTheSocketHasTakenIt(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		require.True(s, s.link.SendContent(&frame.BasicDeliver{}, nil, nil, nil, func() { s.note("written") }))
		c.send(1, &frame.ChannelClose{})
		require.Empty(s, s.happened())
		require.False(s, s.link.SendContent(&frame.BasicDeliver{}, nil, nil, nil, func() { s.note("late") }))
		next[*frame.BasicDeliver](c, 1)
		next[*frame.ChannelCloseOk](c, 1)
		require.Equal(s, []string{"written", "channel closed"}, s.happened())
	})
}

// The ack of the first message may free the next one of its message group or exclusive queue.
func TestAGetWaitsForTheAutomaticAckOfTheGetBeforeIt(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		c.send(1, &frame.BasicGet{NoAck: true})
		next[*frame.BasicGetOk](c, 1)
		c.send(1, &frame.BasicGet{})
		next[*frame.BasicGetOk](c, 1)
		require.Equal(s, []string{"basic.get", "written", "basic.get"}, s.happened())
	})
}

func TestBothSidesMayCloseAChannelAtOnce(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		c.send(1, &frame.QueueDeclare{Queue: "missing"}, &frame.QueueDeclare{Queue: "dropped"}, &frame.ChannelClose{})
		require.Equal(s, "queue.declare", c.wantChannelClose(1, frame.NotFound, "NOT_FOUND - ").Cause.String())
		next[*frame.ChannelCloseOk](c, 1)
		c.send(1, &frame.ChannelCloseOk{})
		c.open(1)
		require.Equal(s, []string{"channel closed"}, s.happened())
	})
}

func TestAFailedPublishStopsTheMethodThatWaitsForIt(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		s.set(func() { s.flushTime = time.Second })
		c.send(1, &frame.QueueDeclare{Queue: "q"})
		synctest.Wait()
		s.link.Fail(frame.Errorf(frame.NotFound, "no exchange"), new(frame.BasicPublish).ID())
		s.link.Send(&frame.BasicAck{})
		c.wantChannelClose(1, frame.NotFound, "no exchange")
		require.Equal(s, []string{"channel closed"}, s.happened())
	})
}

func TestCloseOkWaitsForEarlierCommandsAndThenTheSocketIsRead(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c, began := s.connect(usual), time.Now()
		s.set(func() { s.flushTime = time.Minute })
		c.write(method(1, &frame.QueueDeclare{Queue: "q"}), message(1, "k", "last"), method(0, &frame.ConnectionClose{}), message(1, "late", ""))
		next[*frame.QueueDeclareOk](c, 1)
		next[*frame.ConnectionCloseOk](c, 0)
		require.Equal(s, 2*time.Minute, time.Since(began))
		require.Equal(s, []string{"queue.declare", "publish k last", "channel closed", "session closed"}, s.happened())
		c.write(heartbeat, heartbeat)
		synctest.Wait()
		require.Zero(s, c.out.Unwritten())
		c.wantEnd()
	})
}

func TestALostConnectionFinishesItsPublishesButNotForLong(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		s.set(func() { s.flushTime = time.Second })
		c.write(method(1, &frame.QueueDeclare{Queue: "q"}), message(1, "k", "last"))
		synctest.Wait()
		c.hangUp()
		time.Sleep(workTimeout)
		require.Equal(s, []string{"queue.declare", "publish k last", "channel lost", "session closed"}, s.happened())

		c = s.connect(usual)
		c.send(1, &frame.QueueDeclare{Queue: "slow"})
		synctest.Wait()
		c.hangUp()
		time.Sleep(workTimeout)
		require.Equal(s, []string{"channel lost", "session closed"}, s.happened())
	})
}

func TestHeartbeatsComeAtHalfTheIntervalAndTwoSilentOnesClose(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(frame.ConnectionTuneOk{Heartbeat: 10})
		c.frame()
		for range 10 {
			before := time.Now()
			require.Equal(s, frame.TypeHeartbeat, c.frame().Type)
			require.Equal(s, 5*time.Second, time.Since(before))
			c.write(heartbeat)
		}
		last := time.Now()
		c.wantEnd()
		require.Equal(s, 20*time.Second, time.Since(last))
		require.Equal(s, []string{"channel lost", "session closed"}, s.happened())

		without := s.connect(usual)
		time.Sleep(24 * time.Hour)
		without.open(2)
	})
}

func TestABlockedConnectionStopsAtItsNextPublishAndStaysOpen(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(frame.ConnectionTuneOk{Heartbeat: 10})
		s.options.blocked("low on disk")
		require.Equal(s, "low on disk", next[*frame.ConnectionBlocked](c, 0).Reason)
		c.write(method(1, &frame.BasicAck{}), message(1, "k", "waits"))
		for range 100 {
			require.Equal(s, frame.TypeHeartbeat, c.frame().Type)
		}
		require.Equal(s, []string{"basic.ack"}, s.happened())
		require.Equal(s, 1.0, valueOf(s.port.metrics.blocked))
		s.options.blocked("")
		next[*frame.ConnectionUnblocked](c, 0)
		require.Equal(s, []string{"publish k waits"}, s.happened())
	})
}

func TestAStoppingPortCloses320AndWaitsForNoClient(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		polite, deaf, blocked := s.connect(usual), s.connect(usual), s.connect(usual)
		s.options.blocked("low on disk")
		blocked.write(message(1, "k", ""))
		deaf.send(1, &frame.BasicGet{}, &frame.QueueDeclare{Queue: "slow"})
		s.dial()
		began := time.Now()
		go s.port.Close()
		polite.wantClose(frame.ConnectionForced, "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'")
		require.Zero(s, time.Since(began))
		s.port.Close()
		require.LessOrEqual(s, time.Since(began), workTimeout+goodbyeTimeout)
	})
}

func TestAPublisherThatNeverReadsLosesItsSocketAtOnce(t *testing.T) {
	const every = 30 * time.Millisecond
	for name, x := range map[string]struct {
		asks  frame.Method
		end   func(*scene)
		after time.Duration
	}{
		"stop":          {nil, func(s *scene) { go s.port.Close() }, deafTimeout},
		"operator":      {nil, func(s *scene) { s.options.ended(forced(errors.New("closed by an operator"))) }, deafTimeout},
		"with confirms": {&frame.ConfirmSelect{}, func(s *scene) { go s.port.Close() }, goodbyeTimeout},
		"with messages": {&frame.BasicConsume{}, func(s *scene) { go s.port.Close() }, goodbyeTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			withScene(t, 8, func(s *scene) {
				c := s.connect(usual)
				if x.asks != nil {
					c.send(1, x.asks)
				}
				synctest.Wait()
				x.end(s)
				synctest.Wait()
				lost := 0
				for ; ; lost++ {
					if _, err := c.nc.Write(message(1, "k", "line")); err != nil {
						break
					}
					time.Sleep(every)
				}
				require.EqualValues(s, x.after/every+1, lost)
				if name != "operator" {
					require.Contains(s, s.logged(), fmt.Sprintf("none of them confirmed: %d", lost))
				}
				var counted dto.Metric
				require.NoError(s, s.port.metrics.discarded.Write(&counted))
				require.EqualValues(s, lost, counted.GetCounter().GetValue())
			})
		})
	}
}

func TestAPublisherThatReadsGetsTheReasonOfItsEnd(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		s.set(func() { s.flushTime = time.Second })
		go s.port.Close()
		synctest.Wait()
		c.write(message(1, "k", "late"))
		time.Sleep(1500 * time.Millisecond) // pika reads only when it publishes
		c.write(message(1, "k", "later"))
		c.wantClose(frame.ConnectionForced, "shutdown")
	})
}

func TestChannelErrorsAreLoggedAtALimitedRate(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.connect(usual)
		for range 3 {
			for queue, code := range map[string]uint16{"missing": frame.NotFound, "other": frame.PreconditionFailed} {
				c.send(1, &frame.QueueDeclare{Queue: queue})
				c.wantChannelClose(1, code, "")
				c.send(1, &frame.ChannelCloseOk{})
				c.open(1)
			}
		}
		require.Contains(s, s.logged(), "AMQP channel closed: 406 PRECONDITION_FAILED - inequivalent arg 'durable'")
		require.Equal(s, 1, strings.Count(s.logged(), "\n"))
	})
}

// FuzzConnection checks that no input stops the port from cleaning up, or from serving the next client.
func FuzzConnection(f *testing.F) {
	for _, v := range violations {
		f.Add(true, v.wire)
	}
	for _, m := range frame.Methods() {
		f.Add(true, slices.Concat(method(1, m), message(1, "k", "body"), method(0, m)))
	}
	f.Add(false, slices.Concat(method(0, &guestLogin), method(0, &usual), method(0, &frame.ConnectionOpen{Vhost: "/"})))
	f.Fuzz(func(t *testing.T, loggedIn bool, wire []byte) {
		withScene(t, 2, func(s *scene) {
			var c *rawClient
			if loggedIn {
				c = s.connect(frame.ConnectionTuneOk{Heartbeat: 10})
			} else {
				c = s.start()
			}
			go func() { _, _ = io.Copy(io.Discard, c.nc) }()
			c.write(wire)
			time.Sleep(time.Minute)
			c.hangUp()
			s.connect(usual)
		})
	})
}
