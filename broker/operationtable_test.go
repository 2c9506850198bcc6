package broker

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
)

func rowsWith(match func(*operation) bool) (rows []*operation) {
	for i := range operations {
		if match(&operations[i]) {
			rows = append(rows, &operations[i])
		}
	}
	return rows
}

func TestEveryFrameHasOneRow(t *testing.T) {
	var declared [math.MaxUint16 + 1]bool
	for name := range declaredRequests(t) {
		var n uint16
		if _, err := fmt.Sscanf(name, "Op%d", &n); err == nil {
			declared[n] = true
		}
	}
	require.True(t, declared[transport.OpPublish], "the ops were not found")
	for n := range declared {
		op := transport.Op(n)
		if !declared[n] {
			if operationOf(op) != nil {
				t.Errorf("%v is no part of the protocol", op)
			}
			continue
		}
		rows := rowsWith(func(o *operation) bool { return o.op == op })
		require.Len(t, rows, 1, "rows of %v", op)
		o := rows[0]
		require.Same(t, o, operationOf(op))
		require.True(t, (o.serve == nil) != (o.decode == nil), "%v needs either serve or decode", op)
		if o.decode == nil {
			continue
		}
		require.NotZero(t, o.kind, "%v has no command", op)
		require.Contains(t, strings.ToLower(op.String()), o.kind.String(), "the command of another frame")
		require.NotNil(t, o.right, "%v has no right", op)
		require.NotZero(t, o.audit, "%v has no decision about auditing", op)
		require.Equal(t, anyNode, o.forward, "%v must work through every node", op)
	}
}

func TestEveryCommandHasADecisionAboutForwarding(t *testing.T) {
	for n := range math.MaxUint8 + 1 {
		kind := command.Kind(n)
		if kind.String() == "" {
			require.False(t, mayForward(kind), "the unknown command %d", n)
			continue
		}
		rows := rowsWith(func(o *operation) bool { return o.kind == kind })
		require.Len(t, rows, 1, "rows of %v", kind)
		require.NotZero(t, rows[0].forward, "%v has no decision about forwarding", kind)
	}
}

func TestLeaderRefusesItsOwnCommandsFromAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		synctest.Wait()
		before, _ := p.g.counted()
		submit := func(x command.Command) (entries int) {
			s := transport.PeerSubmit{First: 900, Count: 1, Commands: command.Append(nil, x)}
			p.a.PeerFrame("b", transport.Frame{Op: transport.OpPeerSubmit, Payload: s.AppendTo(nil)})
			synctest.Wait()
			after, _ := p.g.counted()
			return after - before
		}
		for _, x := range []command.Command{
			&command.Leader{Node: "b"}, &command.DetachNode{Node: "a"}, &command.SetVersion{Version: 2}, &command.Checkpoint{},
			&command.Unread{}, &command.AccessSet{}, &command.Certificates{}, &command.PoliciesDone{}, &command.Pace{}, &command.Brake{},
		} {
			require.Zero(t, submit(x), "%v", x.Kind())
		}
		require.Equal(t, 1, submit(&command.Detach{Session: sessionID(1), Epoch: 1, Node: "b"}))
	})
}
