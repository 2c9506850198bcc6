package fsm

import (
	"slices"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// TestTrace follows a message from its publish to its dead letter.
func TestTrace(t *testing.T) {
	s := newState(3)
	var got []TraceEvent
	s.SetTrace(func(e TraceEvent) { got = append(got, e) })
	session := api.SessionID{7}
	index := uint64(0)
	apply := func(c command.Command) Applied {
		index++
		a, err := s.Apply(index, entryOf(command.Clock{WallMillis: int64(1000 + index)}, c))
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	number := uint64(0)
	head := func() command.OpHeader {
		number++
		return command.OpHeader{Session: session, Epoch: 1, Number: number}
	}
	apply(&command.Leader{Node: "a"})
	apply(&command.Open{Session: session})
	apply(&command.Attach{Session: session, Epoch: 1, Node: "a"})
	apply(&command.QueueCreate{OpHeader: head(), Queue: "q", Settings: api.QueueSettings{Retry: api.RetryImmediate}})
	apply(&command.Consume{OpHeader: head(), Consumer: 5, Queue: "q"})
	d := apply(&command.Publish{OpHeader: head(), Queue: "q", Count: 1, Records: newBench(t, 1, false).body}).Effects[0]
	settle := func(d Effect, action api.Action) Applied {
		return apply(&command.Settle{OpHeader: head(), Items: []api.SettleItem{{
			Incarnation: d.Incarnation, Place: d.Place, Token: d.Token, Action: action, Reason: api.ReasonMessage, Error: "why",
		}}})
	}
	published := index
	settle(settle(d, api.ActionNack).Effects[0], api.ActionReject)

	var kinds []string
	for _, e := range got {
		kinds = append(kinds, e.Kind)
		if e.ID != d.ID || e.Queue != "q" || e.WallMillis != int64(1000+e.Index) {
			t.Errorf("%+v", e)
		}
	}
	want := []string{api.TracePublished, api.TraceDelivered, api.TraceNacked, api.TraceDelivered, api.TraceRejected, api.TraceDead}
	if !slices.Equal(kinds, want) {
		t.Fatalf("%v, want %v", kinds, want)
	}
	if e := got[2]; e.Index != published+1 || e.Token != d.Token || e.Session != session || e.Consumer != 5 || e.Node != "a" || e.Detail != "message: why" {
		t.Errorf("%+v", e)
	}
}
