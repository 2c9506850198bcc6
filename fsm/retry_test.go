package fsm

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// TestHistoryIsCut: a message has its last 16 attempts in full, and the number of those
// before. They stay when it moves to the dead-letter queue and back, and in a snapshot,
// unless a reset is asked for.
func TestHistoryIsCut(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{FailureLimit: 20, Retry: api.RetryImmediate}})
	d.ok(&command.Consume{OpHeader: d.op(), Consumer: 1, Queue: "q", CreditMessages: 1})
	next := d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: testRecords(1, 4)}).Effects
	var errors []string // of all attempts, the oldest first
	var began int64     // when they began
	fail := func(times int) {
		for range times {
			d.lease++
			errors = append(errors, fmt.Sprint("error ", len(errors)))
			e := next[0]
			next = d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token,
				Action: api.ActionNack, Reason: api.ReasonMessage, Error: errors[len(errors)-1]}}}).Effects
		}
	}
	// dead returns the sequence number of the dead letter, and checks its history.
	dead := func(s *state) (sequence uint64) {
		s.Messages("q.dlq", func(m MessageInfo) bool {
			sequence = m.Place
			attempts, forgotten := uint32(len(errors)), uint32(max(0, len(errors)-16))
			if x := m.Death; x.Attempts != attempts || x.Forgotten != forgotten || len(x.History) != int(attempts-forgotten) {
				t.Fatalf("%d attempts, %d forgotten, %d kept, of %d", x.Attempts, x.Forgotten, len(x.History), attempts)
			}
			for i, a := range m.Death.History {
				n := int(forgotten) + i
				if a.Error != errors[n] || a.AtMs != began+int64(n+1) || a.Session != d.id || a.Consumer != 1 || a.Token == 0 {
					t.Fatalf("attempt %d: %+v", n, a)
				}
			}
			return true
		})
		if sequence == 0 {
			t.Fatal("it is not dead")
		}
		return sequence
	}
	fail(20)
	dead(d.s)
	var b bytes.Buffer
	if _, err := d.s.Snapshot().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	restored, err := restoreState(&b, nil)
	if err != nil {
		t.Fatal(err)
	}
	sequence := dead(restored)

	d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{FailureLimit: 23, Retry: api.RetryImmediate}})
	var id uint64
	d.s.Messages("q.dlq", func(m MessageInfo) bool { id = m.ID.Index; return true })
	next = d.ok(&command.Amend{OpHeader: d.op(), Queue: "q.dlq", Action: api.AmendMove, Items: []api.AmendItem{{Place: sequence, Index: id}}}).Effects
	fail(3)

	// A reset removes the attempts.
	sequence = dead(d.s)
	next = d.ok(&command.Amend{OpHeader: d.op(), Queue: "q.dlq", Action: api.AmendMove, Reset: true, Items: []api.AmendItem{{Place: sequence, Index: id}}}).Effects
	errors, began = nil, d.lease
	fail(23)
	dead(d.s)
}

// TestRetryDelays checks the delay of each policy after each number of failures. It is
// shorter by a random part of up to a quarter, and the whole quarter is used.
func TestRetryDelays(t *testing.T) {
	for _, c := range []struct {
		name     string
		settings api.QueueSettings
		want     []int64 // the longest, in milliseconds, after 1, 2, ... failures
	}{
		{"by default", api.QueueSettings{}, []int64{1e3, 2e3, 4e3, 8e3, 16e3, 32e3, 64e3, 128e3, 256e3, 300e3, 300e3, 300e3}},
		{"by three", api.QueueSettings{RetryFactor: 3, RetryBaseMs: 500, RetryMaxMs: 5e3}, []int64{500, 1500, 4500, 5e3}},
		{"linear", api.QueueSettings{Retry: api.RetryLinear, RetryMaxMs: 3500}, []int64{1e3, 2e3, 3e3, 3500, 3500}},
		{"fixed", api.QueueSettings{Retry: api.RetryFixed}, []int64{1e3, 1e3, 1e3}},
		{"immediate", api.QueueSettings{Retry: api.RetryImmediate}, []int64{0, 0, 0}},
	} {
		settings, r := withDefaults(c.settings)
		if r.Code != api.CodeOK {
			t.Fatal(c.name, r)
		}
		for i, want := range c.want {
			shortest, longest := want, int64(0)
			for index := range uint64(2000) {
				m := &message{}
				m.index, m.attempts, m.failures = index, uint32(i+1), uint32(i+1)
				d := retryDelay(&settings, m, m.failures)
				shortest, longest = min(shortest, d), max(longest, d)
			}
			if longest > want || longest < want-want/100 || shortest < want-want/4 || shortest > want-want/4+want/100 {
				t.Errorf("%s, %d failures: %d to %d ms, want %d to %d", c.name, i+1, shortest, longest, want-want/4, want)
			}
		}
	}
}
