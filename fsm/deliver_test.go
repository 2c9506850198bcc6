package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// crowd gives the queue q as many consumers as a new session can have.
func (d *driver) crowd(creditBytes uint32) {
	id := sessionID(fmt.Sprint("crowd", d.s.index))
	d.do(&command.Open{Session: id}, &command.Attach{Session: id, Epoch: 1, Node: "n1"})
	var all []command.Command
	for i := range uint64(api.MaxConsumersPerSessionV3) {
		all = append(all, &command.Consume{OpHeader: command.OpHeader{Session: id, Epoch: 1, Number: i + 1, AnsweredThrough: i},
			Queue: "q", Consumer: uint32(i), CreditBytes: creditBytes})
	}
	d.do(all...)
}

func TestQueueHas4096ConsumersFromVersion4(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: 3})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.crowd(0)
	require.Equal(t, api.CodeBusy, d.code(&command.Consume{OpHeader: d.op(), Queue: "q"}))
	d.do(&command.SetVersion{Version: 4})
	for range 3 {
		d.crowd(0)
	}
	require.Equal(t, api.CodeBusy, d.code(&command.Consume{OpHeader: d.op(), Queue: "q"}))
	require.EqualValues(t, 4096, d.queue("q").Consumers)
}

func TestSearchReturnsOnlyToConsumersWithRoom(t *testing.T) {
	var x consumerSearch
	for turn, room := range []uint64{0, 10, 5, 20, 0} {
		x.pass(place{turn: uint64(turn + 1)}, room)
	}
	require.Equal(t, []uint64{6, 4, 2}, []uint64{x.start(20).turn, x.start(10).turn, x.start(3).turn})
}

// BenchmarkTakeBehindFullConsumers takes 1,000 messages from a queue whose consumers have no bytes of credit left.
func BenchmarkTakeBehindFullConsumers(b *testing.B) {
	d := newDriver(b)
	d.do(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	for range api.MaxConsumersPerQueueV4 / api.MaxConsumersPerSessionV3 {
		d.crowd(1)
	}
	for range 6 {
		d.publish("q", api.MaxItems)
	}
	for b.Loop() {
		d.publish("q", api.MaxItems)
		d.ok(&command.Settle{OpHeader: d.op(), Items: d.takeFrom("q", api.MaxItems, api.ActionAck)})
	}
}
