package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// oldData makes the state that an earlier release has left. No broker serves at its machine version, so the commands
// go straight to the state machine.
type oldData struct {
	g      *fakeGroup
	number uint64 // of the last operation
}

// oldSession is the session of all commands of an oldData.
var oldSession = sessionID(99)

func newOldData(t *testing.T, v command.Version) *oldData {
	d := &oldData{g: newFakeGroup(t)}
	d.g.electAt(v, "a", 1)
	d.apply(&command.Open{Session: oldSession})
	d.apply(&command.Attach{Session: oldSession, Epoch: 1, Node: "a"})
	return d
}

func (d *oldData) header() command.OpHeader {
	d.number++
	return command.OpHeader{Session: oldSession, Epoch: 1, Number: d.number, AnsweredThrough: d.number - 1}
}

// apply applies a command, and returns an item without an action for each message that it has delivered.
func (d *oldData) apply(x command.Command) (delivered []api.SettleItem) {
	applied, err := d.g.Propose(command.Append(nil, x), 1)()
	require.NoError(d.g.t, err)
	require.Equal(d.g.t, api.CodeOK, applied.Results[0].Code, applied.Results[0].Detail)
	for _, e := range applied.Effects {
		if e.Kind == fsm.EffectDeliver {
			delivered = append(delivered, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token})
		}
	}
	return delivered
}

func (d *oldData) create(queue string, settings api.QueueSettings, o api.QueueOptions) {
	d.apply(&command.QueueCreate{OpHeader: d.header(), Queue: queue, Settings: settings, Options: o})
}

// publish publishes empty messages.
func (d *oldData) publish(queue string, messages int) {
	p := publishOf(transport.OpHeader{}, queue, make([]string, messages)...)
	d.apply(&command.Publish{OpHeader: d.header(), Queue: queue, Count: p.Count, Records: p.Records})
}

// upgrade ends the session, and returns the group after an election of this build.
func (d *oldData) upgrade() *fakeGroup {
	d.apply(&command.End{Session: oldSession, Epoch: 1})
	d.g.elect("a", 2)
	return d.g
}
