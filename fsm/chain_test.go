package fsm

import (
	"slices"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// chained publishes messages of some sizes behind an operation, and returns the code of each. It
// lets the session forget no result.
func (d *driver) chained(queue string, stop api.Stop, after uint64, sizes ...int) (codes []api.Code) {
	d.t.Helper()
	c := &command.Publish{OpHeader: d.op(), Stop: stop, Queue: queue, Count: uint32(len(sizes))}
	c.AnsweredThrough, c.Predecessor = 0, after
	for _, size := range sizes {
		c.Records = append(c.Records, recordsOfKind(1, size, record.Message{})...)
	}
	r := d.do(c).Results[0]
	for _, v := range r.Items {
		codes = append(codes, v.Code)
	}
	if codes == nil {
		return slices.Repeat([]api.Code{r.Code}, len(sizes))
	}
	return codes
}

func TestChainStopsAtARefusal(t *testing.T) {
	const ok, busy, late, large = api.CodeOK, api.CodeBusy, api.CodeOutOfOrder, api.CodeTooLarge
	d := newDriver(t)
	want := func(what string, got []api.Code, want ...api.Code) {
		t.Helper()
		if !slices.Equal(got, want) {
			t.Errorf("%s: %v, want %v", what, got, want)
		}
	}
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{MaxBytes: 1000}})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "other"})
	d.do(&command.SetVersion{Version: 2})
	want("in version 2", d.chained("q", api.StopBusy, 0, 10), api.CodeUnsupported)
	d.do(&command.SetVersion{Version: 3})

	want("a final refusal", d.chained("q", api.StopBusy, 0, 2000, 600), large, ok)
	want("a small message behind a refused one", d.chained("q", api.StopBusy, d.number, 10, 600, 10), ok, busy, late)
	stopped := d.number
	want("the next publish", d.chained("q", api.StopBusy, stopped, 10, 10), late, late)
	want("the one after it", d.chained("q", api.StopBusy, d.number, 10), late)
	want("another chain", d.chained("other", api.StopBusy, 0, 10), ok)
	want("a new start", d.chained("q", api.StopBusy, 0, 10, 600), ok, busy)
	want("behind a refused last message", d.chained("q", api.StopBusy, d.number, 10), late)

	want("a chain that a full queue does not stop", d.chained("q", api.StopBrief, 0, 600, 10), busy, ok)
	want("and its next publish", d.chained("q", api.StopBrief, d.number, 10), ok)
	accepted := d.number
	d.number++ // a node has refused this operation
	want("behind a skipped number", d.chained("q", api.StopBrief, d.number, 10), late)
	d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q"})
	want("behind a forgotten result", d.chained("q", api.StopBrief, accepted, 10), late)
}
