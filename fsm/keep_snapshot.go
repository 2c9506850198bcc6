package fsm

import (
	"fmt"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/exchange"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// The snapshot items of histories and replays share tagDedupEntry with others. Each begins with two nils, its kind
// and the ID of its queue.
const (
	itemKept       = iota + 1
	itemKeptKeys   // of one message
	itemReplay     // into the queue
	itemSubscribed // subscription.made
	itemRebound
)

func (f *frameWriter) keepItem(kind uint64, q *queue) bool {
	if !f.item(tagDedupEntry) {
		return false
	}
	f.b = wire.AppendUint(wire.AppendUint(wire.AppendNil(wire.AppendNil(f.b)), kind), q.id)
	return true
}

// keepItems writes the items of a queue, which most lack.
func (f *frameWriter) keepItems(q *queue) bool {
	if k := q.kept; k != nil && f.keepItem(itemKept, q) {
		f.b = wire.AppendInt(wire.AppendString(command.AppendHistorySettings(f.b, k.HistorySettings), k.owner), k.lacks)
		f.b = wire.AppendArrayLen(f.b, len(k.clocks))
		for _, c := range k.clocks {
			f.b = wire.AppendInt(wire.AppendUint(f.b, c.first), c.offset)
		}
		k.keys.Scan(func(sequence uint64, joined string) bool {
			if f.keepItem(itemKeptKeys, q) {
				f.b = wire.AppendBytes(wire.AppendUint(f.b, sequence), []byte(joined))
			}
			return f.err == nil
		})
	}
	if q.replay != nil && f.keepItem(itemReplay, q) {
		f.b = command.AppendReplay(f.b, *q.replay)
	}
	if sub := q.subscription; sub != nil && sub.made != (exchange.Moment{}) && f.keepItem(itemSubscribed, q) {
		f.b = appendMoment(f.b, sub.made)
	}
	if q.rebound != nil && f.keepItem(itemRebound, q) {
		f.b = appendMoment(appendMoment(f.b, q.rebound.from), q.rebound.until)
	}
	return f.err == nil
}

// keepItem reads an item of keepItems, after its nils.
func (x *restorer) keepItem(c *wire.Cursor) error {
	kind, queueID := c.Uint8(), c.Uint()
	q, ok := x.s.queues.Get(queueID)
	switch {
	case !ok || q.deadLetter == 0 || !x.s.version.KeepsHistories():
	case kind == itemKept && q.kept == nil:
		q.kept = &kept{HistorySettings: command.ReadHistorySettings(c), owner: c.StringMax(api.MaxPrincipalBytes), lacks: readDeadline(c)}
		for range c.ArrayLen(keptClocksMax) {
			clock := keptClock{c.UintMax(q.sequences), c.Int()}
			if clock.first == 0 || max(clock.offset, -clock.offset) > command.MaxClock {
				return fmt.Errorf("history %d: clock %v", queueID, clock)
			}
			q.kept.clocks = append(q.kept.clocks, clock)
		}
		x.s.keptIDs.Set(q.kept.Source, q.id)
		return nil
	case kind == itemKeptKeys && q.kept != nil:
		q.kept.addKeys(c.Uint(), string(c.Bytes()))
		return nil
	case kind == itemReplay && q.replay == nil:
		x.s.setReplay(q, command.ReadReplay(c))
		return nil
	case kind == itemSubscribed && q.subscription != nil:
		q.subscription.made = readMoment(c)
		return nil
	case kind == itemRebound && q.rebound == nil:
		q.rebound = &rebound{readMoment(c), readMoment(c)}
		return nil
	}
	return fmt.Errorf("item %d of histories for queue %d, which cannot have it", kind, queueID)
}

func appendMoment(b []byte, m exchange.Moment) []byte {
	return wire.AppendUint(wire.AppendUint(b, m.Index), uint64(m.Position))
}

func readMoment(c *wire.Cursor) exchange.Moment {
	return exchange.Moment{Index: c.Uint(), Position: c.Uint32()}
}
