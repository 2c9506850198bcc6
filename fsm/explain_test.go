package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// The size that an explanation gives for a full required subscription, or for one that
// missed messages, is exact: every smaller message is accepted, and no larger one.
func TestExplainTellsWhatIsTaken(t *testing.T) {
	explained := map[string]int{}
	for seed := range uint64(400) {
		p := newPlanned(t, seed)
		for i := range 4 {
			name := fmt.Sprint("s", i)
			x, ok := p.s.Explain(name, sizes-1)
			if !ok {
				t.Fatal(name)
			}
			refusers, least, by := p.refusers()
			for _, y := range x.Reasons {
				switch {
				case y.Kind == api.ExplainMissed:
					if takes, full := p.takes(name); y.Takes != takes || y.Full != full {
						t.Fatalf("seed %d, %s: %+v, takes %d", seed, name, y, takes)
					}
					explained[fmt.Sprint("missed, full: ", y.Full)]++
				case y.Kind == api.ExplainTopicRefuses:
					if y.Count != refusers || y.Takes != least || y.Name != by {
						t.Fatalf("seed %d: %+v, want %d, %d, %s", seed, y, refusers, least, by)
					}
					refusers = 0
					explained[fmt.Sprint("refuses all: ", y.Takes < 0)]++
					explained[fmt.Sprint("overflow ", p.queue(y.Name).Settings.Overflow)]++
				}
			}
			if refusers > 0 {
				t.Fatalf("seed %d: no explanation for %d, %d, %s", seed, refusers, least, by)
			}
		}
	}
	t.Log(explained)
	if len(explained) != 6 {
		t.Errorf("%v", explained)
	}
}

func TestExplainSaysWhenItHasNotCountedAllGroups(t *testing.T) {
	d := newUsersDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 2, Records: recordsOfKind(2, 4, record.Message{GroupKey: "busy"})})
	d.takeAs("", "q", 60_000)
	for groups := 1; ; groups += api.MaxItems {
		want := ExplainedCause{Kind: api.ExplainGroupsBusy, Count: 1, AtLeast: groups > explainMax}
		if x, _ := d.s.Explain("q", 1); !slices.Contains(x.Reasons, want) {
			t.Fatalf("%d groups: %+v", groups, x.Reasons)
		}
		if want.AtLeast {
			return
		}
		var records []byte
		for i := range api.MaxItems {
			records = append(records, recordsOfKind(1, 4, record.Message{GroupKey: fmt.Sprint(groups + i)})...)
		}
		d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: api.MaxItems, Records: records})
	}
}

// sizes is the number of sizes that are tried, from 0 on.
const sizes = 100

// takes returns the largest size that a subscription accepts, by trying all.
func (p *planned) takes(name string) (largest int64, full bool) {
	q := p.s.queueNamed(name)
	largest = -1
	most := int64(-1)
	for size := range int64(sizes) {
		r := p.s.spaceOf(q, amount{}, amount{})
		r.shortfall = false // of the last entry
		if v, _ := p.s.checkSpaceIn(&r, uint32(size), &eviction{}, 0); v.Code == api.CodeOK {
			if largest != size-1 {
				p.t.Fatalf("%s takes %d and not %d", name, size, size-1)
			}
			largest = size
		}
		if limit := q.settings.MaxBytes; limit == 0 || uint64(size) <= limit {
			most = size
		}
	}
	return largest, largest < most
}

// refusers returns the number of required subscriptions that refuse messages, and the one
// that accepts the least.
func (p *planned) refusers() (n uint64, least int64, by string) {
	for i := range 4 {
		name := fmt.Sprint("s", i)
		if takes, full := p.takes(name); full && p.queue(name).Required {
			if n++; n == 1 || takes < least {
				least, by = takes, name
			}
		}
	}
	return n, least, by
}

// An explanation looks at a bounded number of messages, however many subscriptions are
// full. It has the number of the others, and includes all subscriptions that need no look.
func TestExplainLooksAreBounded(t *testing.T) {
	for _, c := range []struct {
		group string
		seen  uint64
	}{
		{"", explainScans / (scansToBegin + evictionsMax + 1)},
		{"g", explainScans / (scansToBegin + scansInSubqueues*(evictionsMax+1))},
	} {
		d := newDriver(t)
		d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
		d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "lossy", Filter: ">", Settings: api.QueueSettings{MaxMessages: 1}})
		for i := range 6 {
			d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: fmt.Sprint("s", i), Filter: ">", Required: true})
		}
		records := recordsOfKind(api.MaxItems, 4, record.Message{GroupKey: c.group})
		for range 9 {
			d.ok(&command.Publish{OpHeader: d.op(), Queue: "t", Count: api.MaxItems, Records: records})
		}
		for i := range 5 {
			d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: fmt.Sprint("s", i), Settings: api.QueueSettings{Overflow: api.OverflowDropOldest, MaxBytes: 9 * 4 * api.MaxItems}})
		}
		d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: "s5", Settings: api.QueueSettings{MaxBytes: 9*4*api.MaxItems + 3}})
		x, _ := d.s.Explain("lossy", api.MaxMessageBytes)
		want := []ExplainedCause{
			{Kind: api.ExplainTopicRefuses, Count: c.seen + 1, Takes: 3, Name: "s5"},
			{Kind: api.ExplainTopicUnseen, Count: 5 - c.seen, Name: "t"},
		}
		if got := x.Reasons[len(x.Reasons)-3:]; !slices.Equal(got[:2], want) || got[2].Kind != api.ExplainFull {
			t.Errorf("group %q: %+v, want %+v", c.group, got, want)
		}
	}
}

// The size is always given for the subscription that is explained, however many messages
// have to be looked at for it.
func TestExplainSeesTheFirst(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "lossy", Filter: ">", Settings: api.QueueSettings{Overflow: api.OverflowDropNew, MaxMessages: 9 * api.MaxItems}})
	records := recordsOfKind(api.MaxItems, 4, record.Message{GroupKey: "g"})
	for range 10 {
		d.ok(&command.Publish{OpHeader: d.op(), Queue: "t", Count: api.MaxItems, Records: records})
	}
	d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: "lossy", Settings: api.QueueSettings{Overflow: api.OverflowDropOldest, MaxBytes: 9 * 4 * api.MaxItems}})
	x, _ := d.s.Explain("lossy", api.MaxMessageBytes)
	want := ExplainedCause{Kind: api.ExplainMissed, Count: api.MaxItems, Full: true, Takes: 4 * (evictionsMax + 1), Name: "t"}
	if got := x.Reasons[len(x.Reasons)-2:]; got[0] != want || got[1].Kind != api.ExplainFull {
		t.Errorf("%+v, want %+v", got, want)
	}
}
