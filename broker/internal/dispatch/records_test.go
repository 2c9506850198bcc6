package dispatch

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
)

func TestANodeWithoutMemoryForDeliveriesReadsThemSlowly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		n.o.Outputs = &budget.New(budget.Options{}).Outputs
		n.Open(newMemoryGroup(0), GroupOptions{Alarms: func() Alarms { return 0 }, RouteChanged: func() {}})
		n.PeerUp("b")
		read := func(bytes int) time.Duration {
			e := transport.PeerEvents{Deliveries: []transport.PeerDelivery{{Delivery: transport.Delivery{Record: make([]byte, bytes)}}}}
			began := time.Now()
			n.PeerFrame("b", transport.Frame{Op: transport.OpPeerEvents, Payload: e.AppendTo(nil)})
			return time.Since(began)
		}
		const large = overdrawnRate / 100
		require.Zero(t, read(large))

		client := n.o.Outputs.Open(nil)
		client.Force(int(n.o.Outputs.Limit()) + 1)
		require.InEpsilon(t, time.Second/100, read(large), 0.01)
		require.Zero(t, read(100), "a small frame")

		time.AfterFunc(time.Millisecond, client.Close)
		require.Equal(t, time.Millisecond, read(large), "free memory ends the pause")
	})
}
