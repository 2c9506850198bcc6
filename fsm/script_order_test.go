package fsm

import (
	"fmt"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The attributes and outputs of scripts for the order of deliveries.

var groupFailures = map[string]api.GroupFailure{"block": api.GroupBlock, "park": api.GroupPark, "dead": api.GroupDead, "skip": api.GroupSkip, "9": 9}

func (l *scriptLine) orderSettings(t *api.QueueSettings) {
	t.StarvationGuard = -1
	if l.text("guard") != "off" {
		t.StarvationGuard = int32(l.num("guard", 0))
	}
	t.GroupFailure, t.GroupBatch = pick(l, "group-failure", groupFailures), uint32(l.num("batch", 0))
	t.Fair, t.Exclusive, t.Breaker = l.flag("fair"), l.flag("exclusive"), l.flag("breaker")
	t.DispatchRate, t.DispatchBurst = uint32(l.num("rate", 0)), uint32(l.num("burst", 0))
}

// message has the attributes that a publish names.
func (l *scriptLine) message() record.Message {
	m := record.Message{Subject: l.text("subject"), DedupID: l.text("id"), GroupKey: l.text("group"), Tenant: l.text("tenant"), ReplyTo: l.text("reply-to")}
	if l.text("priority") != "" {
		p := uint8(l.num("priority", 0))
		m.Priority = &p
	}
	if p := uint8(l.num("amqp-priority", 0)); p != 0 { // as the AMQP door stores it
		m.Priority = new(min(p, record.PriorityMax))
		m.Envelope = &record.Envelope{Properties: (&table.Properties{Priority: p}).AppendTo(nil)}
	}
	l.times(&m)
	return m
}

// order formats the subqueue of a message, unless it is the default one.
func (r *script) order(m *MessageInfo) {
	if m.Priority != api.DefaultPriority {
		fmt.Fprintf(&r.out, " priority=%d", m.Priority)
	}
	if m.Group != "" {
		fmt.Fprintf(&r.out, " group=%s", m.Group)
	}
	if m.Tenant != "" {
		fmt.Fprintf(&r.out, " tenant=%s", m.Tenant)
	}
	if m.Suspect {
		fmt.Fprint(&r.out, " alone")
	}
}
