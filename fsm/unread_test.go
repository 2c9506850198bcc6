package fsm

import (
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Messages that the leader cannot read wait for 30 s without a failure. Explain, the trace and
// the answer to a late ack say why.
func TestUnreadableMessagesWait(t *testing.T) {
	d := newDriver(t)
	var trace []TraceEvent
	d.s.SetTrace(func(e TraceEvent) { trace = append(trace, e) })
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{FailureLimit: 1}})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 3})
	d.publish("q", 2)
	d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: testRecords(1, 4)})
	q := d.queue("q")
	for sequence := range uint64(2) {
		d.lease++
		d.ok(&command.Unread{Incarnation: q.Incarnation, Place: sequence + 1, Token: sequence + 1, Node: "n1"})
	}
	d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{{Incarnation: q.Incarnation, Place: 3, Token: 3,
		Action: api.ActionNack, Reason: api.ReasonDownstream, DelayMs: 5000}}})

	x, _ := d.s.Explain("q", 1)
	if len(x.Reasons) != 2 {
		t.Fatalf("%+v", x.Reasons)
	}
	y, id := x.Reasons[0], trace[0].ID
	if y.Kind != api.ExplainUnreadable || y.Count != 2 || y.ID != id || y.LeaseMillis != 30_001 || !strings.Contains(y.Note, "node n1 cannot read") {
		t.Errorf("%+v, want message %v", y, id)
	}
	if y = x.Reasons[1]; y.Kind != api.ExplainRetrying || y.Count != 1 || y.LeaseMillis != 5002 {
		t.Errorf("%+v", y)
	}
	for _, e := range trace {
		if e.ID == id && e.Kind == api.TraceReturned && strings.Contains(e.Detail, "node n1 cannot read") {
			id = api.MessageID{}
		}
	}
	if id != (api.MessageID{}) {
		t.Errorf("not traced: %+v", trace)
	}
	late := d.do(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{{Incarnation: q.Incarnation, Place: 1, Token: 1, Action: api.ActionAck}}})
	if r := late.Results[0]; r.Code != api.CodeLeaseLost || r.Cause != api.CauseUnreadable {
		t.Errorf("a late ack: %+v", r)
	}

	d.lease += 30_000
	again := d.do().Effects
	if len(again) != 3 || again[0].Failures != 0 {
		t.Errorf("delivered again: %+v", again)
	}
}
