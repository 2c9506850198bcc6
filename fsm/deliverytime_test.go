package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/table"
	"github.com/ferrymq/ferrymq/transport/wire"
)

func TestADeliveryTimeNeedsVersion11AndSparesOtherPublishers(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	p := table.Properties{Headers: table.Append(nil, "x-opt-delivery-time", table.Int(d.s.clock.WallMillis+60_000))}
	delayedAfter := func(a routed.Address) uint64 {
		a.Keys = []string{"q"}
		message, err := record.Append(a.AppendTo(nil), &record.Message{Envelope: &record.Envelope{Keys: a.Keys, Properties: p.AppendTo(nil)}})
		require.NoError(t, err)
		d.ok(&command.Route{OpHeader: d.as(""), Count: 1, Records: wire.AppendBytes(nil, message)})
		return d.queue("q").Scheduled
	}
	d.ok(&command.SetVersion{Version: command.VersionDeliveryTime - 1})
	require.Zero(t, delayedAfter(routed.Address{DelayIfDelayed: true}))
	d.ok(&command.SetVersion{Version: command.VersionDeliveryTime})
	require.Zero(t, delayedAfter(routed.Address{}))
	require.Zero(t, delayedAfter(routed.Address{DelayIfDelayed: true, DeadLetter: true}))
	require.EqualValues(t, 1, delayedAfter(routed.Address{DelayIfDelayed: true}))
}
