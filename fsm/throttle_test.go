package fsm

import (
	"fmt"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Messages that other handlers of a consumer still work on are no sign of late acks.
func TestConcurrentHandlersThatFailInAnyOrderOpenTheBreaker(t *testing.T) {
	const handlers = 16
	d := newDriver(t)
	d.do(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Breaker: true, FailureLimit: 1}})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: handlers, Concurrency: handlers})
	d.publish("q", handlers)
	for i, n := range []uint64{1, 2, 3, 7, 4, 16, 15, 14, 5, 6, 13, 12, 11, 10, 9, 8} {
		it := api.SettleItem{Incarnation: 1, Place: n, Token: n, Action: api.ActionNack, Reason: api.ReasonMessage}
		if i < breakerDownstream {
			it.Reason = api.ReasonDownstream
		}
		d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{it}})
	}
	if q := d.queue("q"); q.Breaker.State != api.BreakerIsOpen || q.Dead > 0 {
		t.Fatalf("%d dead letters, %+v", q.Dead, q.Breaker)
	}
}

// A breaker remembers what opened it and the last error, also in a restored state, until it
// is closed.
func TestBreakerRemembersItsCause(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Breaker: true, Retry: api.RetryImmediate}})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 1})
	d.publish("q", 9)
	fail := func(text string) {
		t.Helper()
		var it api.SettleItem
		d.s.Messages("q", func(m MessageInfo) bool {
			if m.Token != 0 {
				it = api.SettleItem{Incarnation: 1, Place: m.Place, Token: m.Token, Action: api.ActionNack, Reason: api.ReasonDownstream, Error: text}
			}
			return true
		})
		d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{it}})
	}
	for i := range breakerDownstream {
		if q, _ := d.s.Queue("q"); q.Breaker.Cause() != "" {
			t.Fatalf("still closed: %+v", q.Breaker)
		}
		fail(fmt.Sprint("refused ", i))
	}
	d.s = copyOf(t, d.s)
	q, _ := d.s.Queue("q")
	const want = "5 of the last 5 attempts failed, 5 in a row because of another service; last error: refused 4"
	if q.Breaker.State != api.BreakerIsOpen || q.Breaker.Cause() != want {
		t.Fatalf("%s: %+v", q.Breaker.Cause(), q.Breaker)
	}
	x, _ := d.s.Explain("q", 1)
	if len(x.Reasons) == 0 || x.Reasons[0].Breaker != q.Breaker {
		t.Fatalf("%+v", x.Reasons)
	}
	d.ok(&command.Breaker{OpHeader: d.op(), Queue: "q", Action: api.BreakerClose})
	if q, _ := d.s.Queue("q"); q.Breaker.LastError != "" || q.Breaker.Cause() != "" {
		t.Fatalf("closed: %+v", q.Breaker)
	}
}
