package fsm

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// deliveryTime returns the record.DeliveryTime of a routed message, or 0. The door cannot turn it into
// record.TagDeliverAt: classic queues ignore it, and the record may also have the delay of x-delay, which holds in
// other queues.
func (b *batch) deliveryTime(m *newMessage, w *way) int64 {
	if b.s.version < command.VersionDeliveryTime || !w.delaysAsAMQP || w.letter {
		return 0
	}
	return record.DeliveryTime(b.record(m), b.s.clock.WallMillis+api.TenYearsMillis)
}

// waitIn returns how long a new message waits in a queue, and whether it waits for a time of the wall clock.
func (a *arrival) waitIn(q *queue, now command.Clock) (millis int64, forWall bool) {
	millis, forWall = readyIn(now, a.info)
	if a.deliveryTime == 0 || a.deliveryTime <= now.WallMillis+millis {
		return millis, forWall
	}
	if ls := q.options.labels(); ls.isDeclared() && !ls.isQuorum() {
		return millis, forWall
	}
	return a.deliveryTime - now.WallMillis, true
}
