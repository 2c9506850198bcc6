package amqp_test

import (
	"bytes"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	amqp10 "github.com/Azure/go-amqp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	codec "github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/record"
)

// These tests send single frames of AMQP 1.0, to do what no library does.

// rawPeer is a connection with a session on channel 0.
type rawPeer struct {
	*testing.T
	nc             net.Conn
	frames         *frame.Reader
	sent, received uint32 // transfers
}

var (
	yes, no = codec.Bool(true), codec.Bool(false)
	number  = codec.Uint
)

func dialRaw(t *testing.T, n *amqptest.Node, frameMax, window uint32) *rawPeer {
	nc, err := net.Dial("tcp", n.Config.AMQP)
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() })
	require.NoError(t, nc.SetDeadline(time.Now().Add(amqptest.Patience)))
	p := &rawPeer{T: t, nc: nc, frames: frame.NewReader(nc, frame.MaxLimit)}
	p.write(codec.AppendFrame([]byte(codec.ProtocolSASL), 0, codec.SASLInit.With(codec.Symbol("PLAIN"))))
	p.send(codec.SASLResponse.With(codec.Binary("\x00guest\x00guest")))
	p.write(codec.AppendFrame([]byte(codec.Protocol), 0, codec.Open.With(codec.String("raw"), nil, number(frameMax))))
	p.send(codec.Begin.With(nil, number(0), number(window), number(1<<30)))
	require.NoError(t, second(p.frames.Take(len(codec.Protocol))))
	p.await(codec.SASLOutcome)
	require.NoError(t, second(p.frames.Take(len(codec.Protocol))))
	p.frames.Limit = int(frameMax)
	p.await(codec.Begin)
	return p
}

func (p *rawPeer) write(b []byte) { require.NoError(p, second(p.nc.Write(b))) }

func frameOf(performative codec.Value, payload []byte) []byte {
	b := append(codec.AppendFrame(nil, 0, performative), payload...)
	binary.BigEndian.PutUint32(b, uint32(len(b)))
	return b
}

func (p *rawPeer) send(performative codec.Value) { p.write(frameOf(performative, nil)) }

// await skips frames up to the next one with a code.
func (p *rawPeer) await(code codec.Code) *codec.Frame {
	p.Helper()
	for f := new(codec.Frame); ; {
		require.NoError(p, f.Read(p.frames, p.frames.Limit), "waiting for %v", code)
		if f.Code == codec.Transfer {
			p.received++
		}
		if f.Code == code {
			return f
		}
		require.NotEqual(p, codec.Close, f.Code, "%s", f.Items[0])
	}
}

func (p *rawPeer) awaitError(code codec.Code, field int, condition, part string) {
	p.Helper()
	e := codec.FieldsOf(p.await(code).Items[field])
	require.Equal(p, condition, e.Text(0), e.Text(1))
	require.Contains(p, e.Text(1), part)
}

func attachTo(handle uint32, target codec.Value) codec.Value {
	return codec.Attach.With(codec.String("to"), number(handle), no, nil, nil, nil, target, nil, nil, number(0))
}

func attachFrom(handle uint32, source ...codec.Value) codec.Value {
	return codec.Attach.With(codec.String("from"), number(handle), yes, nil, nil, codec.Source.With(source...))
}

func (p *rawPeer) openSender(queue string) {
	p.send(attachTo(0, codec.Target.With(codec.String(queue))))
	p.await(codec.Flow)
}

// transfer sends a frame of a message on the link 0.
func (p *rawPeer) transfer(id uint32, payload []byte, more, aborted bool) {
	p.sent++
	p.write(frameOf(codec.Transfer.With(number(0), number(id), codec.Binary("t"), number(0), no, codec.Bool(more), nil, nil, nil, codec.Bool(aborted)), payload))
}

// publish returns the outcome.
func (p *rawPeer) publish(payload []byte) codec.Fields {
	p.transfer(p.sent, payload, false, false)
	return codec.FieldsOf(p.await(codec.Disposition).Items[4])
}

// flow sets the session's window, and with fields the credit of a link.
func (p *rawPeer) flow(window uint32, ofLink ...codec.Value) {
	p.send(codec.Flow.With(append([]codec.Value{number(p.received), number(window), number(p.sent), number(1 << 30)}, ofLink...)...))
}

// receive returns the next message. It opens the window for one frame at a time.
func (p *rawPeer) receive() (payload []byte) {
	for more := true; more; {
		p.flow(1)
		f := p.await(codec.Transfer)
		payload, more = append(payload, f.Payload...), f.Bool(5)
	}
	return payload
}

func section(code codec.Code, v codec.Value) []byte { return append(code.AppendDescriptor(nil), v...) }

func data(body string) []byte { return section(codec.Data, codec.Binary(body)) }

// peek returns the bare message and the footer of the next message in a queue, and leaves it there.
func peek(t *testing.T, n *amqptest.Node, queue string) []byte {
	p := dialRaw(t, n, 1<<16, 0)
	p.send(attachFrom(0, codec.String(queue)))
	p.flow(0, number(0), number(0), number(1))
	s, err := sections.Split(p.receive())
	require.NoError(t, err)
	p.send(codec.Detach.With(number(0), yes))
	p.await(codec.Detach)
	return slices.Concat(s.Properties, s.Application, s.Body, s.Footer)
}

func TestTheBareMessageStaysTheSameWhereverItGoes(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	p := connect(t, n, amqp10.ConnOptions{})
	p.declare("first", object{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "second"})
	for _, queue := range []string{"second", "third", "replayed"} {
		require.NoError(t, n.Conn.CreateQueue(p.ctx, queue, client.QueueSettings{}))
	}
	require.NoError(t, n.Conn.Keep(p.ctx, "first", client.HistorySettings{For: time.Hour, MaxBytes: 64 << 20, MaxMemory: 4 << 20}))
	wide := codec.Fixed(codec.TypeUlong, 0, 0, 0, 0, 0, 0, 0, 7)
	bare := slices.Concat[[]byte](
		codec.Properties.With(wide, nil, codec.String("first"), codec.String("subject"), nil, codec.Binary("\xff")),
		section(codec.ApplicationProperties, codec.Map(codec.String("z"), wide, codec.String("CC"), codec.Symbol("ann"),
			codec.String("x-mine"), codec.Timestamp(1234), codec.String("customer"), codec.Symbol("secret"))),
		section(codec.AMQPValue, codec.String("hello")), section(codec.Footer, codec.Map(codec.Symbol("x-sum"), wide)))
	raw := dialRaw(t, n, 1<<16, 0)
	raw.openSender("first")
	require.Equal(t, codec.Accepted, raw.publish(bare).Code)
	require.Equal(t, bare, peek(t, n, "first"))

	reject := func(queue string) *amqp10.Message {
		r := p.receiver(queue, nil)
		m := p.receive(r)
		require.NoError(t, r.RejectMessage(p.ctx, m, nil))
		require.NoError(t, r.Close(p.ctx))
		return m
	}
	reject("first")
	require.Equal(t, bare, peek(t, n, "second"), "through a dead-letter exchange")
	require.Contains(t, reject("second").Annotations, "x-opt-deaths")
	require.NoError(t, second(n.Conn.Redrive(p.ctx, client.RedriveOptions{From: "second.dlq"})))
	require.Equal(t, bare, peek(t, n, "second"), "redriven")
	errs, err := n.Conn.MoveMessages(p.ctx, "second", client.Move{To: "third"}, p.browse("second")[0].MessageRef)
	require.NoError(t, err)
	require.Equal(t, []error{nil}, errs)
	require.Equal(t, bare, peek(t, n, "third"), "moved")
	require.NoError(t, second(n.Conn.Replay(p.ctx, "first", client.ReplayOptions{To: "replayed", All: true})))
	require.Equal(t, bare, peek(t, n, "replayed"))

	var backup bytes.Buffer
	require.NoError(t, n.Conn.Backup(p.ctx, &backup, nil))
	restored := amqptest.Start(t)
	require.NoError(t, restored.Conn.Restore(p.ctx, &backup, int64(backup.Len()), nil))
	require.Equal(t, bare, peek(t, restored, "third"), "restored")

	got, _, err := n.Channel().Get("replayed", true)
	require.NoError(t, err)
	require.Equal(t, []any{"hello", "7"}, []any{string(got.Body), got.MessageId})
	delete(got.Headers, "ferry-failures") // it is a redelivery
	require.Equal(t, amqp.Table{"z": int64(7), "x-mine": time.Unix(1, 0), "customer": "secret", "x-correlation-id": []byte{0xff}}, got.Headers)

	shown := p.browse("third")[0]
	require.NotContains(t, string(shown.Properties.Headers), record.PiecesHeader)
	require.NotContains(t, shown.Message.Header, record.PiecesHeader)
	shown.Message.Body, shown.Message.Header["z"] = []byte("edited"), []string{"new"}
	delete(shown.Message.Header, "customer")
	require.NoError(t, second(n.Conn.EditMessage(p.ctx, "third", shown.MessageRef, *shown.Message)))
	edited := p.receive(p.receiver("third", nil))
	require.Equal(t, []any{"edited", "subject"}, []any{edited.Value, *edited.Properties.Subject})
	require.Equal(t, object{"z": "new", "CC": "ann", "x-mine": time.UnixMilli(1234)}, edited.ApplicationProperties)
	for m, err := range n.Connect(client.WithEnvelopes()).BrowseMessages(p.ctx, "third", client.Filter{}) {
		require.NoError(t, err)
		require.NotContains(t, string(m.Message.Envelope.Properties), "customer")
	}
}

func TestMessagesOfAnySizePassSmallFramesAndWindows(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--message-max", "3MiB")
	p := connect(t, n, amqp10.ConnOptions{MaxFrameSize: 4096})
	p.declare("q", nil)
	s, r := p.sender("q", nil), p.receiver("q", nil)
	for _, size := range []int{0, 4000, 65_536, 65_537, 400_000, 3 << 20} {
		m := amqp10.NewMessage(make([]byte, size))
		_, _ = rand.NewChaCha8([32]byte{}).Read(m.Data[0])
		if size%2 == 0 {
			m.Footer = amqp10.Annotations{"x-size": int64(size)}
		}
		p.send(s, m)
		got := p.receive(r)
		require.True(t, bytes.Equal(m.GetData(), got.GetData()), size)
		require.Equal(t, m.Footer, got.Footer)
		require.NoError(t, r.AcceptMessage(p.ctx, got))
	}
	state, err := p.outcome(s, amqp10.NewMessage(make([]byte, 3<<20+1)))
	require.NoError(t, err)
	requireCondition(t, state.(*amqp10.StateRejected).Error, "amqp:precondition-failed", "--message-max")
	require.NoError(t, r.Close(p.ctx))

	// Two links share a window of one frame, and one of them leaves in the middle of its message.
	long := strings.Repeat("x", 100_000)
	p.publish("q", long, long)
	raw := dialRaw(t, n, codec.MinFrameBytes, 0)
	raw.send(attachFrom(0, codec.String("q")))
	raw.flow(1, number(0), number(0), number(1))
	raw.await(codec.Transfer)
	raw.send(attachFrom(1, codec.String("q")))
	raw.flow(0, number(1), number(0), number(2))
	raw.send(codec.Detach.With(number(0), yes))
	raw.await(codec.Detach)
	for range 2 {
		require.True(t, bytes.HasSuffix(raw.receive(), data(long)))
	}
	raw.send(codec.Disposition.With(yes, number(0), number(1<<30), yes, codec.Accepted.With()))
	p.awaitQueue("q", 0, 0)
}

func TestWhatALinkLeavesUnsettled(t *testing.T) {
	failures := func(p *program, q string) (all []int) {
		p.awaitQueue(q, 3, 0)
		for _, m := range p.browse(q) {
			all = append(all, m.Failures)
		}
		return all
	}
	holdTwo := func(p *program, q string, outcome codec.Value) *rawPeer {
		p.declare(q, nil)
		p.publish(q, "a", "b", "c")
		raw := dialRaw(p.T, p.node, 1<<16, 0)
		raw.send(attachFrom(0, codec.String(q), nil, nil, nil, nil, nil, nil, nil, outcome))
		raw.flow(0, number(0), number(0), number(2))
		raw.receive()
		raw.receive()
		return raw
	}
	shareNode(t, map[string]func(*program, string){
		"a lost socket fails the oldest": func(p *program, q string) {
			require.NoError(p, holdTwo(p, q, codec.Accepted.With()).nc.Close())
			require.Equal(p, []int{1, 0, 0}, failures(p, q))
		},
		"a close fails none": func(p *program, q string) {
			raw := holdTwo(p, q, nil)
			raw.send(codec.Close.With())
			require.Nil(p, raw.await(codec.Close).Items[0])
			require.Equal(p, []int{0, 0, 0}, failures(p, q))
		},
		"the end of a session fails none, whatever the default outcome": func(p *program, q string) {
			raw := holdTwo(p, q, codec.Modified.With(yes))
			raw.send(codec.End.With())
			raw.send(codec.Begin.With(nil, number(0), number(1), number(1))) // the channel is free at once
			raw.await(codec.End)
			require.Equal(p, []int{0, 0, 0}, failures(p, q))
		},
	})
}

func TestBadFramesOfAMQP10GetTheirErrorAndLoseNothing(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--message-max", "1MiB")
	p := connect(t, n, amqp10.ConnOptions{})
	p.declare("q", nil)
	deep := codec.List()
	for range codec.MaxDepth {
		deep = codec.List(deep)
	}
	for _, x := range []struct {
		frame           []byte
		condition, part string
	}{
		{[]byte("\x7f\x00\x00\x00\x02\x00\x00\x00"), "amqp:connection:framing-error", "the limit is 131072"},
		{[]byte("\x00\x00\x00\x08\x01\x00\x00\x00"), "amqp:connection:framing-error", "begins no frame"},
		{frameOf(codec.Value{0x00, 0x53, 0x12, 0xd0, 0xff}, nil), "amqp:decode-error", "performative"},
		{frameOf(codec.Flow.With(nil, codec.String("many")), nil), "amqp:decode-error", "field 2 of flow"},
		{frameOf(attachTo(1, codec.Target.With(deep)), nil), "amqp:decode-error", "nested"},
		{frameOf(codec.Open.With(codec.String("again")), nil), "amqp:illegal-state", "open"},
		{codec.AppendFrame(nil, 9, codec.End.With()), "amqp:illegal-state", "channel 9"},
		{frameOf(codec.Begin.With(nil, number(0), number(1), number(1)), nil), "amqp:illegal-state", "has a session already"},
		{frameOf(attachTo(0, codec.Target.With()), nil), "amqp:session:handle-in-use", "handle 0"},
		{frameOf(codec.Detach.With(number(5)), nil), "amqp:session:unattached-handle", "handle 5"},
		{frameOf(codec.Disposition.With(yes, number(5), number(4), yes, codec.Accepted.With()), nil), "amqp:invalid-field", "precedes"},
	} {
		raw := dialRaw(t, n, 1<<16, 0)
		raw.openSender("q")
		raw.transfer(0, data("before"), false, false)
		raw.write(x.frame)
		raw.awaitError(codec.Close, 0, x.condition, x.part)
		require.Equal(t, object{"message_count": uint64(1)}, p.must("DELETE", "/queues/q/messages", nil), x.part)
	}

	raw := dialRaw(t, n, 1<<16, 0)
	raw.openSender("q")
	for _, payload := range [][]byte{{0xff}, data("cut")[:5], slices.Concat(data("a"), codec.Properties.With()), codec.String("bare")} {
		outcome := raw.publish(payload)
		require.Equal(t, "amqp:decode-error", codec.FieldsOf(outcome.Items[0]).Items[0].Text(), "%x", payload)
	}
	raw.transfer(50, data("aborted")[:4], true, false)
	raw.transfer(50, nil, false, true)
	require.Equal(t, codec.Accepted, raw.publish(data("kept")).Code)
	for range 12 {
		raw.transfer(60, make([]byte, 100_000), true, false)
	}
	raw.awaitError(codec.Detach, 2, "amqp:link:message-size-exceeded", "--message-max")
	raw.send(attachTo(0, codec.Coordinator.With())) // without an answer to the detach
	raw.awaitError(codec.Detach, 2, "amqp:not-implemented", "transactions")
	raw.send(attachFrom(1, codec.String("q"), nil, nil, nil, nil, nil, codec.Symbol("copy")))
	raw.awaitError(codec.Detach, 2, "amqp:not-implemented", "browsers")
	p.awaitQueue("q", 1, 0)

	raw = dialRaw(t, n, 1<<16, 0)
	for handle := range uint32(2048) {
		raw.send(attachTo(handle, codec.Target.With()))
	}
	raw.awaitError(codec.Close, 0, "amqp:resource-limit-exceeded", "2047 links")
}

// Sessions, links and transfers come and go in any order, and some frames are damaged.
func TestRandomFramesOfAMQP10LeaveNothingBehind(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	p := connect(t, n, amqp10.ConnOptions{})
	p.declare("q", nil)
	require.NoError(t, p.conn.Close())
	for seed := range uint64(30) {
		r, raw := rand.New(rand.NewPCG(seed, 0)), dialRaw(t, n, codec.MinFrameBytes, 5)
		pick := func(all ...codec.Value) codec.Value { return all[r.IntN(len(all))] }
		var script []byte
		var kinds [4]int // of the handles: 1 sends, 2 receives
		for id := range uint32(300) {
			handle := r.Uint32N(4)
			address := pick(codec.String("q"), codec.String("q"), codec.String("q"), codec.String("missing"), codec.String("/management"), nil)
			var next []byte
			switch kind := &kinds[handle]; {
			case r.IntN(100) == 0:
				next, kinds = append(frameOf(codec.End.With(), nil), frameOf(codec.Begin.With(nil, number(0), number(5), number(5)), nil)...), [4]int{}
			case *kind == 0 && r.IntN(2) == 0:
				next, *kind = frameOf(attachTo(handle, codec.Target.With(address)), nil), 1
			case *kind == 0:
				next, *kind = frameOf(attachFrom(handle, address, nil, nil, nil, pick(nil, nil, nil, yes)), nil), 2
			case r.IntN(20) == 0:
				next, *kind = frameOf(codec.Detach.With(number(handle), pick(yes, no)), nil), 0
			case *kind == 1:
				next = frameOf(codec.Transfer.With(number(handle), number(id), nil, nil, pick(yes, no), pick(yes, no, no, no)), data(strings.Repeat("x", r.IntN(3000))))
			case r.IntN(2) == 0:
				next = frameOf(codec.Flow.With(nil, number(r.Uint32N(200)), number(0), number(0), number(handle), nil, number(r.Uint32N(20)), nil, pick(yes, no), pick(yes, no)), nil)
			default:
				outcome := pick(codec.Accepted.With(), codec.Released.With(), codec.Modified.With(yes), nil)
				next = frameOf(codec.Disposition.With(yes, number(0), number(r.Uint32N(50)), pick(yes, no), outcome), nil)
			}
			if r.IntN(400) == 0 {
				next[codec.HeadBytes+r.IntN(len(next)-codec.HeadBytes)] ^= byte(r.Uint32())
			}
			if script = append(script, next...); id%10 == 9 {
				_, _ = raw.nc.Write(script) // the node may have closed it
				script = nil
				time.Sleep(time.Millisecond) // lets links get their credit
			}
		}
		if seed%2 == 0 {
			_, _ = raw.nc.Write(frameOf(codec.Close.With(), nil))
		}
		_ = raw.nc.(*net.TCPConn).CloseWrite()
		_, _ = io.Copy(io.Discard, raw.nc)
	}
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		all := metrics(t, n)
		for _, name := range []string{"ferry_amqp_connections", "ferry_amqp_channels", `ferry_budget_used_bytes{pool="publishes"}`, `ferry_budget_used_bytes{pool="deliveries"}`} {
			assert.True(c, strings.Contains(all, name+" 0\n"), name)
		}
		q, _ := n.Conn.Queue(t.Context(), "q")
		assert.Zero(c, q.Leased+uint64(q.Consumers))
	}, amqptest.Patience, 20*time.Millisecond)
}
