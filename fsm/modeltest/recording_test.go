//go:build record

package modeltest

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/recorded"
)

// TestRecordHistories writes random histories for the replay test of package fsm. From 300
// histories it takes one after the other while the next adds at least two new outcomes or states.
// ../testdata/released/README.md says when.
func TestRecordHistories(t *testing.T) {
	for name, value := range map[string]string{"rapid.seed": "1", "rapid.checks": "300"} {
		if err := flag.Set(name, value); err != nil {
			t.Fatal(err)
		}
	}
	var all []*history
	rapid.Check(t, func(t *rapid.T) {
		h := newHistory(t, newCoverage())
		h.generate.newest = command.VersionCurrent
		h.generate.jobs = len(all)%4 == 1
		raised := 0
		if len(all)%4 == 3 {
			h.generate.newest, raised = command.VersionFirst, entries/2
		}
		for i := range entries {
			if i == raised {
				h.generate.newest = command.VersionCurrent
				h.apply(t, []Command{{Command: &command.SetVersion{Version: command.VersionCurrent}}})
			}
			h.step(t)
		}
		all = append(all, h)
	})
	var logs []recorded.Log
	have := map[string]bool{}
	for {
		best, most := 0, 0
		for i, h := range all {
			if n := h.cover.beyond(have); n > most {
				best, most = i, n
			}
		}
		if most < 2 {
			break
		}
		for what := range all[best].cover.seen {
			have[what] = true
		}
		logs = append(logs, all[best].recorded(fmt.Sprint("history ", best)))
	}
	directory := fmt.Sprint("../testdata/released/version", command.VersionCurrent)
	if err := os.MkdirAll(directory, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := recorded.Write(directory+"/histories.gob.gz", logs); err != nil {
		t.Fatal(err)
	}
}

// beyond returns the number of outcomes and states that are not in have.
func (c *coverage) beyond(have map[string]bool) (n int) {
	for what := range c.seen {
		if !have[what] {
			n++
		}
	}
	return n
}

// recorded returns the log without outcomes: the recorder of package fsm adds them.
func (h *history) recorded(name string) recorded.Log {
	l := recorded.Log{Name: name, Group: group}
	for _, x := range h.log {
		l.Entries = append(l.Entries, recorded.Entry{Index: x.index, Entry: x.entry})
	}
	b := h.bounds
	l.Entries[0].Bounds = fmt.Sprintf("room=%d tenants=%d groups=%d lines=%d fanout=%d held=%d reclaim=%d suspects=%d takes=%d",
		b.Evictions, b.Tenants, b.Groups, b.Subqueues, b.FanOut, b.Held, b.Collect, b.Suspects, b.Takes)
	l.Entries[0].Bounds += fmt.Sprintf(" labels=%d exchanges=%d bindings=%d exchange-bytes=%d unbinds=%d schedules=%d schedule-bytes=%d scheduled=%d history=%d",
		b.Labels, b.Exchanges, b.Bindings, b.ExchangeBytes, b.Unbinds, b.Schedules, b.ScheduleBytes, b.Scheduled, b.History)
	return l
}
