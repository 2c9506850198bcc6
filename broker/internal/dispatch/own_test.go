package dispatch

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A new leader would refuse such a command as malformed.
func TestFormerLeaderDropsCommandsThatOnlyALeaderProposes(t *testing.T) {
	n := newTestNode(t)
	n.o.MayForward = func(k command.Kind) bool { return k == command.KindDetach }
	d := newDispatcher(n, newMemoryGroup(0), GroupOptions{Alarms: func() Alarms { return 0 }})
	for _, x := range []command.Command{&command.Unread{}, &command.Detach{}, &command.DetachNode{}} {
		d.submitOwn(newOwn(api.SessionID{1}, x))
	}
	d.route = Forwards
	d.requeueOwn()
	require.Equal(t, 1, d.Status().Queued)
}
