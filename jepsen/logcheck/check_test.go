package logcheck

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/logs/logjson"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// TestOrderlyHistory: the history of a correct cluster is valid, and all its
// operations are compared.
func TestOrderlyHistory(t *testing.T) {
	for seed := range uint64(3) {
		run := orderly(seed, 8_000)
		v := Replay{Operations: 5_000, Deliveries: 1_000, Indexes: 1_000}.Check(run)
		require.Equal(t, check.Valid, v.Result, "seed %d: %s", seed, v)
		for _, note := range []string{"reads", "replica counts", "digests", "unknown publishes applied",
			"unknown publishes without effect", "unknown settles applied"} {
			require.Positive(t, v.Notes[note], "%s: %v", note, v.Notes)
		}
	}
}

// TestEmptyRunIsInvalid: an empty run is not valid.
func TestEmptyRunIsInvalid(t *testing.T) {
	v := Replay{Operations: 1, Deliveries: 1, Indexes: 1}.Check(&history.Run{})
	require.Equal(t, check.Invalid, v.Result)
	require.Equal(t, map[string]int64{check.KindVacuous: 3}, v.Found)
	v = Agreement(nil, 0, 1)
	require.Equal(t, map[string]int64{check.KindVacuous: 2}, v.Found)
}

// find returns an operation of a kind and outcome, the first from the middle of
// the run on if there is one.
func find(t *testing.T, r *history.Run, kind history.Kind, outcome history.Outcome, also func(*history.Op) bool) *history.Op {
	t.Helper()
	for i := range r.Ops {
		o := &r.Ops[(i+len(r.Ops)/2)%len(r.Ops)]
		if o.Kind == kind && o.Outcome == outcome && (also == nil || also(o)) {
			return o
		}
	}
	require.Fail(t, "no such operation", "%s %s", kind, outcome)
	return nil
}

// bodiesOf returns the bodies of the command that published a message.
func bodiesOf(t *testing.T, r *history.Run, o *history.Op) []string {
	t.Helper()
	for _, c := range r.Log[o.At.Index-1].Commands {
		if slices.ContainsFunc(c.Bodies, func(b string) bool { return has(b, o.Key) }) {
			return c.Bodies
		}
	}
	require.Fail(t, "not in the log", o)
	return nil
}

func has(body string, key history.Key) bool {
	k, err := history.ParseKey([]byte(body))
	return err == nil && k == key
}

func inLog(r *history.Run, key history.Key) bool {
	return slices.ContainsFunc(r.Log, func(e logjson.Entry) bool {
		return slices.ContainsFunc(e.Commands, func(c logjson.Command) bool {
			return slices.ContainsFunc(c.Bodies, func(b string) bool { return has(b, key) })
		})
	})
}

// empty removes all commands of an entry.
func empty(e *logjson.Entry) {
	at := command.Clock{WallMillis: e.WallMillis, LeaseMillis: e.LeaseMillis}
	e.Commands, e.Data = nil, command.AppendEntryHeader(nil, command.VersionFirst, at, 0)
}

// TestPlantedErrors: the checker reports each kind of problem.
func TestPlantedErrors(t *testing.T) {
	delivered := func(o *history.Op) bool { return o.Attempt == 1 && o.Dead == "" }
	for name, c := range map[string]struct {
		kind  string
		plant func(t *testing.T, r *history.Run)
	}{
		"confirmed from an entry of another term": {KindAbsent, func(t *testing.T, r *history.Run) {
			r.Log[find(t, r, history.Publish, history.OK, nil).At.Index-1].Void = true
		}},
		"an entry of another term that is applied": {check.KindDigest, func(_ *testing.T, r *history.Run) {
			r.Log[slices.IndexFunc(r.Log, func(e logjson.Entry) bool { return e.Void })].Void = false
		}},
		"the state machine had other commands": {check.KindDigest, func(_ *testing.T, r *history.Run) { empty(&r.Log[len(r.Log)/2]) }},
		"a replica with another digest":        {check.KindDigest, func(_ *testing.T, r *history.Run) { r.Replicas[1].Digest = "00" }},
		"another digest during the run":        {check.KindDigest, func(_ *testing.T, r *history.Run) { r.Probes[len(r.Probes)/2].Digest = "00" }},
		"confirmed beyond the end of the log": {KindAbsent, func(t *testing.T, r *history.Run) {
			find(t, r, history.Publish, history.OK, nil).At.Index = 1 << 40
		}},
		"confirmed at a position without a command": {KindAbsent, func(t *testing.T, r *history.Run) {
			find(t, r, history.Publish, history.OK, nil).At.Position = 1 << 20
		}},
		"an ack without a position that the log lacks": {KindAbsent, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Nack, history.OK, nil)
			o.Kind, o.At = history.Ack, history.LogPosition{}
		}},
		"another message is there": {KindContent, func(t *testing.T, r *history.Run) {
			bodies := bodiesOf(t, r, find(t, r, history.Publish, history.OK, nil))
			for i := range bodies {
				bodies[i] = "p77-77 "
			}
		}},
		"another queue is there": {KindContent, func(t *testing.T, r *history.Run) {
			find(t, r, history.Publish, history.OK, nil).Queue = "elsewhere"
		}},
		"another token is there": {KindContent, func(t *testing.T, r *history.Run) { find(t, r, history.Ack, history.OK, nil).Token++ }},
		"an ack that was a nack": {KindContent, func(t *testing.T, r *history.Run) {
			find(t, r, history.Nack, history.OK, nil).Kind = history.Ack
		}},
		"a purge of another queue": {KindContent, func(t *testing.T, r *history.Run) {
			find(t, r, history.Purge, history.OK, nil).Queue = "elsewhere"
		}},
		"confirmed although refused": {KindOutput, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Publish, history.Fail, nil)
			o.Outcome, o.Code, o.Cause = history.OK, "", ""
		}},
		"an ack refused that was accepted": {KindOutput, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Ack, history.OK, nil)
			o.Outcome, o.Code = history.Fail, "lease_lost"
		}},
		"refused with another cause": {KindOutput, func(t *testing.T, r *history.Run) {
			find(t, r, history.Publish, history.Fail, nil).Cause = "bytes"
		}},
		"a purge with another count": {KindOutput, func(t *testing.T, r *history.Run) { find(t, r, history.Purge, history.OK, nil).Value++ }},
		"called after a later entry": {KindRealTime, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Publish, history.OK, nil)
			o.Call += 50 * step
			o.Return += 50 * step
		}},
		"delivered before it was granted": {KindRealTime, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Deliver, history.OK, nil)
			o.Call -= 50 * step
			o.Return = o.Call
		}},
		"two at one position": {KindReused, func(t *testing.T, r *history.Run) {
			o := *find(t, r, history.Publish, history.OK, nil)
			o.Key.Seq = 1 << 50
			r.Ops = append(r.Ops, o)
		}},
		"applied twice": {KindTwice, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Publish, history.OK, nil)
			other := find(t, r, history.Publish, history.OK, func(x *history.Op) bool { return x.Queue == o.Queue && x.At.Index != o.At.Index })
			bodies := bodiesOf(t, r, other)
			for i := range bodies {
				if has(bodies[i], other.Key) {
					bodies[i] = string(o.Key.Body(0))
				}
			}
		}},
		"certainly failed, and in the log": {KindGhost, func(t *testing.T, r *history.Run) {
			find(t, r, history.Publish, history.Unknown, func(o *history.Op) bool { return inLog(r, o.Key) }).Outcome = history.Fail
		}},
		"an ack that certainly failed, and in the log": {KindGhost, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Ack, history.OK, nil)
			o.Outcome, o.Code, o.At = history.Fail, "closed", history.LogPosition{}
		}},
		"in the log, but never published": {KindUnexpected, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Publish, history.Unknown, func(o *history.Op) bool { return inLog(r, o.Key) })
			o.Key = history.Key{Producer: 99, Seq: 99}
		}},
		"delivered, but never published": {KindUnexpected, func(t *testing.T, r *history.Run) {
			find(t, r, history.Deliver, history.OK, nil).Key = history.Key{Producer: 99, Seq: 99}
		}},
		"unknown, not in the log, and delivered": {KindPhantom, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Publish, history.Unknown, func(o *history.Op) bool { return !inLog(r, o.Key) })
			d := *find(t, r, history.Deliver, history.OK, nil)
			d.Key = o.Key
			r.Ops = append(r.Ops, d)
		}},
		"acked, but never delivered": {KindDelivery, func(t *testing.T, r *history.Run) {
			acked := find(t, r, history.Ack, history.OK, nil).Token
			r.Ops = slices.DeleteFunc(r.Ops, func(o history.Op) bool { return o.Kind == history.Deliver && o.Token == acked })
		}},
		"a delivery with a token that the log lacks": {KindDelivery, func(t *testing.T, r *history.Run) {
			find(t, r, history.Deliver, history.OK, nil).Token = 1 << 40
		}},
		"a delivery with the token of another": {KindDelivery, func(t *testing.T, r *history.Run) {
			find(t, r, history.Deliver, history.OK, nil).Token++
		}},
		"a delivery with another id": {KindDelivery, func(t *testing.T, r *history.Run) {
			find(t, r, history.Deliver, history.OK, nil).ID.Position++
		}},
		"a first attempt that says it is the second": {KindDelivery, func(t *testing.T, r *history.Run) {
			find(t, r, history.Deliver, history.OK, delivered).Attempt = 2
		}},
		"a second attempt without the flag": {KindDelivery, func(t *testing.T, r *history.Run) {
			find(t, r, history.Deliver, history.OK, func(o *history.Op) bool { return o.Attempt > 1 }).Redelivered = false
		}},
		"dead for another reason": {KindDelivery, func(t *testing.T, r *history.Run) {
			find(t, r, history.Deliver, history.OK, delivered).Dead = "rejected"
		}},
		"a delivery without acks that the log lacks": {KindDelivery, func(t *testing.T, r *history.Run) {
			find(t, r, history.Deliver, history.OK, nil).Token = 0
		}},
		"confirmed, not in the log, and delivered": {KindDelivery, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Publish, history.Unknown, func(o *history.Op) bool { return !inLog(r, o.Key) })
			o.Outcome = history.OK
			d := *find(t, r, history.Deliver, history.OK, nil)
			d.Key = o.Key
			r.Ops = append(r.Ops, d)
		}},
		"delivered to another consumer": {KindConsumer, func(t *testing.T, r *history.Run) {
			find(t, r, history.Deliver, history.OK, nil).Consumer = 99
		}},
		"counts that never were": {KindRead, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Read, history.OK, nil)
			counts := *o.Counts
			counts.Acked++
			o.Counts = &counts
		}},
		"counts of long ago": {KindRead, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Read, history.OK, nil)
			o.Call, o.Return = o.Call+500*step, o.Return+500*step
		}},
		"a queue that was there, and not found": {KindRead, func(t *testing.T, r *history.Run) {
			o := find(t, r, history.Read, history.OK, nil)
			o.Outcome, o.Code, o.Counts = history.Fail, "not_found", nil
		}},
		"a replica with other counts":  {KindState, func(_ *testing.T, r *history.Run) { r.Replicas[1].Queues[0].Published++ }},
		"a replica that lacks a queue": {KindState, func(_ *testing.T, r *history.Run) { r.Replicas[1].Queues = r.Replicas[1].Queues[1:] }},
	} {
		t.Run(name, func(t *testing.T) {
			run := orderly(1, 1_000)
			c.plant(t, run)
			v := Replay{}.Check(run)
			require.Equal(t, check.Invalid, v.Result)
			require.Positive(t, v.Found[c.kind], v.String())
		})
	}
}

// TestIncompleteLogIsUndecided: entries that no node has cannot be compared, nor can
// the entries of a report without whole entries. The verdict is undecided, not valid.
func TestIncompleteLogIsUndecided(t *testing.T) {
	run := orderly(1, 1_000)
	at := len(run.Log) / 2
	run.Log = append(run.Log[:at:at], run.Log[at+3:]...)
	v := Replay{}.Check(run)
	require.Equal(t, check.Undecided, v.Result, v)
	require.Equal(t, int64(3), v.Notes["holes"])
	require.Positive(t, v.Notes["beyond a hole"])

	run = orderly(1, 1_000)
	run.Log = run.Log[:at]
	require.Equal(t, check.Undecided, Replay{}.Check(run).Result)

	run = orderly(1, 1_000)
	run.Log = nil
	v = Replay{}.Check(run)
	require.Equal(t, check.Undecided, v.Result, v)

	run = orderly(1, 1_000)
	run.Log[at].Data = nil
	v = Replay{}.Check(run)
	require.Equal(t, check.Undecided, v.Result, v)
	require.Contains(t, v.String(), errNoData.Error())
}

func BenchmarkMillionOperations(b *testing.B) {
	run := orderly(1, 1_000_000)
	b.ResetTimer()
	for b.Loop() {
		if v := (Replay{Operations: 600_000, Deliveries: 200_000, Indexes: 50_000}).Check(run); v.Result != check.Valid {
			b.Fatal(v)
		}
	}
}
