package fsm

import (
	"fmt"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// TestOldTokenOfWaitingMessage: a message that was never delivered cannot be settled with the token
// of another message, whatever its subqueue is. The client gets the cause.
func TestOldTokenOfWaitingMessage(t *testing.T) {
	const groups = 300
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	var records []byte
	for i := range groups {
		records = append(records, recordsOfKind(1, 4, record.Message{GroupKey: fmt.Sprint("g", i)})...)
	}
	d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: groups, Records: records})
	e := d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 1}).Effects[0]
	var items []api.SettleItem
	for i := range uint64(groups) - 1 {
		items = append(items, api.SettleItem{Incarnation: e.Incarnation, Place: i + 2, Token: e.Token, Action: api.ActionAck})
	}
	for i, v := range d.do(&command.Settle{OpHeader: d.op(), Items: items}).Results[0].Items {
		if v.Code != api.CodeLeaseLost || v.Cause != api.CauseUnknownToken {
			t.Fatalf("sequence number %d: %+v", i+2, v)
		}
	}
}
