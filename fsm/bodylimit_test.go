package fsm

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

const (
	byteArgument = `{"durable":true,"x-max-length-bytes":100}`
	bytePolicy   = `{"durable":true,"` + vhost.PolicyField + `":{"max-length-bytes":100}}`
)

// limitOfBytes returns options with a limit of 100 ready bytes.
func limitOfBytes(declaration string) api.QueueOptions {
	return api.QueueOptions{Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: declaration}},
		Rules: api.QueueRules{MaxReadyBytes: api.LimitOf(100), DropDeadLetters: true}}
}

func newLimitDriver(t *testing.T, v command.Version, o api.QueueOptions) brakeDriver {
	d := brakeDriver{driver: newDriver(t)}
	d.ok(&command.SetVersion{Version: v})
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q", Options: o})
	return d
}

// withHeaders publishes messages with 40 bytes of headers.
func (d *driver) withHeaders(count, body int, m record.Message) *command.Publish {
	m.Headers = []record.Header{{Key: "k", Value: strings.Repeat("v", 37)}}
	return &command.Publish{OpHeader: d.as(""), Queue: "q", Count: uint32(count), Records: recordsOfKind(count, body, m)}
}

func TestOnlyAByteLimitFromAMQPCountsBodies(t *testing.T) {
	for declaration, want := range map[string]uint64{
		byteArgument: 10, bytePolicy: 10, "": 2, `{"durable":true}`: 2, `{"x-dead-letter-routing-key":"max-length-bytes\":"}`: 2,
	} {
		for _, kind := range []record.Message{{}, {TTLMillis: 1000}, {GroupKey: "g"}} {
			d := newLimitDriver(t, command.VersionCurrent, limitOfBytes(declaration))
			d.step(0, d.withHeaders(8, 10, kind))
			d.step(0, d.withHeaders(8, 10, kind))
			require.Equal(t, want, d.queue("q").Ready, declaration)
		}
	}
}

func TestALaterPolicyCountsTheBodiesOfTheBacklog(t *testing.T) {
	d := newLimitDriver(t, command.VersionCurrent, api.QueueOptions{})
	d.step(0, d.withHeaders(12, 10, record.Message{}))
	d.step(0, &command.QueueOptions{OpHeader: d.as(""), Queue: "q", Change: api.OptionsChange{Set: limitOfBytes(bytePolicy)}})
	require.EqualValues(t, 10, d.queue("q").Ready)

	higher := api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{MaxReadyBytes: api.LimitOf(110)}}}
	d.step(0, &command.QueueOptions{OpHeader: d.as(""), Queue: "q", Change: higher})
	require.EqualValues(t, 10, d.queue("q").Ready, "an operator who raises the limit drops nothing")
}

func TestMessagesOfVersion10CountWholeUntilTheyLeave(t *testing.T) {
	d := newLimitDriver(t, 10, limitOfBytes(byteArgument))
	d.step(0, d.withHeaders(10, 10, record.Message{}))
	require.EqualValues(t, 2, d.queue("q").Ready)
	d.step(0, &command.SetVersion{Version: 11})
	require.EqualValues(t, 2, d.queue("q").Ready)
	d.step(0, d.withHeaders(5, 10, record.Message{})) // they share a chunk with the old ones
	require.EqualValues(t, 1+5, d.queue("q").Ready)
	d.step(0, d.withHeaders(5, 10, record.Message{}))
	require.EqualValues(t, 10, d.queue("q").Ready)
}

func TestARefusingLimitOfBodiesNamesWhatNeverFits(t *testing.T) {
	o := limitOfBytes(byteArgument)
	o.Rules.RefuseWhenFull = true
	d := newLimitDriver(t, command.VersionCurrent, o)
	for _, p := range []*command.Publish{d.withHeaders(1, 101, record.Message{}), d.withHeaders(11, 10, record.Message{})} {
		p.OpHeader, p.Ordered = d.as(""), true
		r := d.do(p).Results[0]
		require.Equal(t, api.CodeTooLarge, r.Code)
		require.Contains(t, r.Detail, "its limit is 100 bytes of bodies")
	}
	d.ok(d.withHeaders(1, 100, record.Message{}))
}

func TestMessagesWithoutBodiesAreHeldAtALimitOfBodies(t *testing.T) {
	d := newLimitDriver(t, command.VersionCurrent, limitOfBytes(byteArgument))
	effect := func() limitEffect { return d.s.limitAfter(d.s.queueNamed("q"), atLimitPart) }
	d.ok(d.withHeaders(5, 10, record.Message{}))
	require.Equal(t, limitAdmits, effect())
	d.ok(d.withHeaders(5, 10, record.Message{}))
	require.Equal(t, limitStops, effect())
	d.ok(d.withHeaders(api.MaxItems, 0, record.Message{}))
	require.Equal(t, limitAdmits, effect())
}

func TestHeadersTakeTwoBytesOfAChunkAndLeaveOlderChunksAsTheyAre(t *testing.T) {
	pack := func(from int) []byte {
		var c chunk
		var end, at cursor
		var all []packed
		for i := range chunkMax {
			all = append(all, packed{index: 1, position: uint32(i), size: 20_000})
			if i >= from {
				all[i].headers = uint16(16_383 - i)
			}
			c.append(&end, uint64(1+i+i/3), all[i])
		}
		at.sequence = c.first
		for i, want := range all {
			sequence, m, next, ok := nextChecked(c.data, at)
			require.Equal(t, []any{uint64(1 + i + i/3), want, true}, []any{sequence, m, ok})
			at = next
		}
		return c.data
	}
	without := pack(chunkMax)
	require.True(t, bytes.HasPrefix(without, []byte{2, 0, 0xa0, 0x9c, 1, 0, 0, 1}), "as in version 10")
	for from := range 4 {
		require.LessOrEqual(t, len(pack(from)), len(without)+2*chunkMax+2)
	}
}
