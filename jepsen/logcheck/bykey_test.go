package logcheck

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

func TestDeliveriesWithoutTokensAreComparedByQueueAndKey(t *testing.T) {
	// anonymous returns a run in which the deliveries of one acked message have no ID and no token.
	anonymous := func() (run *history.Run, deliveries []*history.Op) {
		run = orderly(1, 1_000)
		key := find(t, run, history.Ack, history.OK, nil).Key
		for i := range run.Ops {
			if o := &run.Ops[i]; o.Kind == history.Deliver && o.Key == key {
				o.ID, o.Token, deliveries = history.LogPosition{}, 0, append(deliveries, o)
			}
		}
		require.NotEmpty(t, deliveries)
		return run, deliveries
	}
	run, _ := anonymous()
	require.Equal(t, check.Valid, Replay{}.Check(run).Result)

	run, deliveries := anonymous()
	for range 10 {
		run.Ops = append(run.Ops, *deliveries[0])
	}
	require.Contains(t, Replay{}.Check(run).String(), "the log leases it less often")

	run, deliveries = anonymous()
	for _, o := range deliveries {
		o.Queue = "another"
	}
	v := Replay{}.Check(run)
	require.Contains(t, v.String(), "the log leases it less often")
	require.Contains(t, v.String(), "no handler got it")
}

func TestEnvelopesAreKnownByTheirMessageID(t *testing.T) {
	const id = "0b5c9f4e-7a21-4d38-9c60-1f2e3d4c5b6a"
	key := history.Key{Producer: 1, Seq: 2}
	state, err := StartOf(nil, 0)()
	require.NoError(t, err)
	x := newComparison(&history.Run{Ops: []history.Op{{Kind: history.Deliver, Key: key, Envelope: id}}}, state)

	raw, _ := x.identify("exchange t", string(key.Body(64)))
	wrapped, ok := x.identify("exchange t", (envelopeStart + id)[:64])
	require.True(t, ok)
	require.Equal(t, raw.key, wrapped.key)
	require.NotEqual(t, raw, wrapped, "the two forms would count as a message that is stored twice")

	_, ok = x.identify("exchange t", (envelopeStart + "f" + id[1:])[:64])
	require.False(t, ok)
}
