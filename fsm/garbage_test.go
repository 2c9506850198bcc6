package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// lineKinds are messages for different subqueues.
var lineKinds = map[string]func(i int, m *record.Message){
	"plain":    func(int, *record.Message) {},
	"priority": func(i int, m *record.Message) { p := uint8(i % 3); m.Priority = &p },
	"groups":   func(i int, m *record.Message) { m.GroupKey = fmt.Sprintf("g%d", i%100) },
	"tenants":  func(i int, m *record.Message) { m.Tenant = fmt.Sprintf("t%d", i%50) },
}

// withGarbage returns a state with a queue that has more messages than one entry removes:
// never delivered, returned, leased, scheduled, retrying and parked ones.
func withGarbage(t *testing.T, kind func(i int, m *record.Message)) *driver {
	d := newDriver(t)
	publish := func(count int, m record.Message) Applied {
		var records []byte
		for i := range count {
			kind(i, &m)
			m.Body = fmt.Appendf(nil, "m%d", i)
			b, err := record.Append(nil, &m)
			if err != nil {
				t.Fatal(err)
			}
			records = wire.AppendBytes(records, b)
		}
		return d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: uint32(count), Records: records})
	}
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Fair: true, DLQMessages: 1, GroupFailure: api.GroupSkip}})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 100, Concurrency: 100})
	a := publish(100, record.Message{})
	var items []api.SettleItem
	for i, e := range a.Effects[:40] {
		it := api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionReject}
		if i%2 == 0 {
			it.Action, it.Reason, it.DelayMs = api.ActionNack, api.ReasonMessage, 60_000
		}
		items = append(items, it)
	}
	d.ok(&command.Settle{OpHeader: d.op(), Items: items})
	d.ok(&command.Cancel{OpHeader: d.op(), Consumer: 1, Return: true})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 2, CreditMessages: 20, Concurrency: 20})
	publish(50, record.Message{DelayMillis: 60_000})
	for range 2*collectMax/api.MaxItems + 1 {
		publish(api.MaxItems, record.Message{})
	}
	return d
}

// TestReclaimGoesOnFromASnapshot: a replica that is restored at any time removes discarded
// messages in the same entries as one that never stopped, whatever their subqueues and
// states were.
func TestReclaimGoesOnFromASnapshot(t *testing.T) {
	for name, kind := range lineKinds {
		for _, why := range []discardReason{discardPurged, discardQueueDeleted} {
			t.Run(fmt.Sprintf("%s of cause %d", name, why), func(t *testing.T) {
				d := withGarbage(t, kind)
				q := d.queue("q")
				if q.Ready < 2*collectMax || q.Leased != 20 || q.Scheduled != 50 || q.Retrying != 20 || q.Parked != 19 {
					t.Fatalf("%+v", q)
				}
				if why == discardPurged {
					d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q"})
				} else {
					d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: "q"})
				}
				replicas, entries := []*state{d.s}, 0
				for ; d.s.discarded.Len() > 0; entries++ {
					replicas = append(replicas, copyOf(t, d.s))
					before := d.s.Bodies().Len()
					var want []TraceEvent
					for i, s := range replicas {
						var traced []TraceEvent
						s.SetTrace(func(e TraceEvent) { traced = append(traced, e) })
						if _, err := s.Apply(s.Index()+1, entryOf(command.Clock{})); err != nil {
							t.Fatal(err)
						}
						if err := s.Check(); err != nil {
							t.Fatal(err)
						}
						if i == 0 {
							want = traced
						}
						if s.Hash() != d.s.Hash() || !slices.Equal(traced, want) {
							t.Fatalf("replica %d goes on differently after entry %d: %d messages, not %d",
								i, s.Index(), s.Bodies().Len(), d.s.Bodies().Len())
						}
					}
					if gone := before - d.s.Bodies().Len(); gone == 0 || gone > collectMax || uint64(len(want)) != gone {
						t.Fatalf("%d messages removed, %d traced", gone, len(want))
					}
				}
				left := uint64(0)
				if why == discardPurged {
					left = 20 + 1 // leased, and one dead
				}
				if entries < 2 || d.s.Bodies().Len() != left {
					t.Fatalf("%d messages after %d entries", d.s.Bodies().Len(), entries)
				}
			})
		}
	}
}
