package command

import (
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// KeepsHistories reports whether a shard can have histories and replays.
func (v Version) KeepsHistories() bool { return v >= api.VersionHistories }

// Keep creates or changes a history.
type Keep struct {
	OpHeader
	Settings api.HistorySettings
	Room     api.HistorySize // that the limits of the shard's histories may add up to; the leader sets it
}

func (*Keep) Kind() Kind { return KindKeep }
func (x *Keep) fields(f *codec) {
	f.header(&x.OpHeader)
	f.historySettings(&x.Settings)
	f.uints(&x.Room.Bytes, &x.Room.Memory)
}

// Replay acts on the replay into a queue, see transport.Replay.
type Replay struct {
	OpHeader
	Queue  string
	Action api.ReplayAction
	Replay api.Replay
	Step   api.ReplayStep
}

func (*Replay) Kind() Kind { return KindReplay }
func (x *Replay) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	small(f, &x.Action)
	f.replay(&x.Replay)
	f.replayStep(&x.Step)
}

func (f *codec) uints(all ...*uint64) {
	for _, v := range all {
		f.uint(v)
	}
}

func (f *codec) historySettings(h *api.HistorySettings) {
	f.text(&h.Source)
	f.bool(&h.Exchange)
	f.uints(&h.AgeMs, &h.Max.Bytes, &h.Max.Memory)
	f.bool(&h.Shared)
}

func (f *codec) replay(r *api.Replay) {
	q, in := &r.Request, &r.Range
	for _, text := range [...]*string{&q.History, &q.As, &r.Owner, &r.Failure} {
		f.text(text)
	}
	for _, at := range [...]*int64{&q.SinceMs, &q.UntilMs, &in.SinceMs, &in.UntilMs, &in.CutMs, &r.StartedMs} {
		f.int(at)
	}
	for _, flag := range [...]*bool{&q.UntilSubscribed, &r.Partial, &r.Awaited} {
		f.bool(flag)
	}
	for _, n := range [...]*uint32{&q.Message.Group, &q.Message.Position, &r.Rate} {
		f.uint32(n)
	}
	f.uints(&q.Message.Index, &in.Incarnation, &in.After, &in.Last, &in.Missing, &r.ID, &r.At, &r.Published, &r.Skipped, &r.Missing)
	small(f, &r.State)
}

func (f *codec) replayStep(s *api.ReplayStep) { f.uints(&s.ID, &s.From, &s.To, &s.Missing) }

// AppendHistorySettings appends the settings of a history, as snapshots have them too.
func AppendHistorySettings(dst []byte, h api.HistorySettings) []byte {
	f := codec{out: dst}
	f.historySettings(&h)
	return f.out
}

// ReadHistorySettings reads what AppendHistorySettings wrote.
func ReadHistorySettings(c *wire.Cursor) (h api.HistorySettings) {
	f := codec{reads: true, in: *c}
	f.historySettings(&h)
	*c = f.in
	return h
}

// AppendReplay appends a replay, as snapshots have it too.
func AppendReplay(dst []byte, r api.Replay) []byte {
	f := codec{out: dst}
	f.replay(&r)
	return f.out
}

// ReadReplay reads what AppendReplay wrote.
func ReadReplay(c *wire.Cursor) (r api.Replay) {
	f := codec{reads: true, in: *c}
	f.replay(&r)
	*c = f.in
	return r
}
