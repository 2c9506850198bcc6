package broker

import (
	"fmt"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// textShown is how many bytes of a text a refusal quotes if the text is too long.
const textShown = 32

// queueOp decodes an operation on a queue or topic and submits it. The texts in others must
// be valid UTF-8 and not longer than a key. The state machine checks the rest.
func (c *conn) queueOp(f *transport.Frame, decode func([]byte) error, header *transport.OpHeader, queue *string,
	convert func(command.OpHeader) command.Command, others ...*string) error {
	if err := decode(f.Payload); err != nil {
		return err
	}
	o, head, ok := c.operation(f, header, 0)
	if !ok {
		return nil
	}
	for _, text := range others {
		if len(*text) > api.MaxKeyBytes {
			c.answer(&o, refusal(api.CodeInvalid, fmt.Sprintf("%q... is too long", (*text)[:textShown])))
			return nil
		}
		if !utf8.ValidString(*text) {
			c.answer(&o, refusal(api.CodeInvalid, fmt.Sprintf("%q is not UTF-8", *text)))
			return nil
		}
	}
	if len(*queue) > api.MaxSystemNameBytes {
		c.answer(&o, refusal(api.CodeInvalid, "the queue's name is too long"))
		return nil
	}
	c.submit(o, convert(head))
	return nil
}

// adminOp handles the operations that change queues, topics and consumers.
func (c *conn) adminOp(f *transport.Frame) error {
	switch f.Op {
	case transport.OpConsume:
		var m transport.Consume
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Queue, func(h command.OpHeader) command.Command {
			return &command.Consume{
				OpHeader: h, Consumer: m.Consumer, Queue: m.Queue,
				CreditMessages: m.CreditMessages, CreditBytes: m.CreditBytes, Concurrency: m.Concurrency,
				NoAck: m.NoAck, LeaseMillis: m.LeaseMs,
			}
		})
	case transport.OpCancel:
		var m transport.Cancel
		return c.queueOp(f, m.Decode, &m.OpHeader, new(string), func(h command.OpHeader) command.Command {
			return &command.Cancel{OpHeader: h, Consumer: m.Consumer, Return: m.Return}
		})
	case transport.OpQueueCreate:
		var m transport.QueueCreate
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Queue, func(h command.OpHeader) command.Command {
			return &command.QueueCreate{OpHeader: h, Queue: m.Queue, Settings: m.Settings, IfMissing: m.IfMissing}
		})
	case transport.OpQueueUpdate:
		var m transport.QueueUpdate
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Queue, func(h command.OpHeader) command.Command {
			return &command.QueueUpdate{OpHeader: h, Queue: m.Queue, Settings: m.Settings}
		})
	case transport.OpQueueDelete:
		var m transport.QueueDelete
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Queue, func(h command.OpHeader) command.Command {
			return &command.QueueDelete{OpHeader: h, Queue: m.Queue, IfEmpty: m.IfEmpty, IfUnused: m.IfUnused}
		})
	case transport.OpQueuePurge:
		var m transport.QueuePurge
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Queue, func(h command.OpHeader) command.Command {
			return &command.QueuePurge{OpHeader: h, Queue: m.Queue}
		})
	case transport.OpQueuePause:
		var m transport.QueuePause
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Queue, func(h command.OpHeader) command.Command {
			return &command.QueuePause{OpHeader: h, Queue: m.Queue, Paused: m.Paused}
		})
	case transport.OpQueueBreaker:
		var m transport.QueueBreaker
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Queue, func(h command.OpHeader) command.Command {
			return &command.Breaker{OpHeader: h, Queue: m.Queue, Action: m.Action}
		})
	case transport.OpGroupResume:
		var m transport.GroupResume
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Queue, func(h command.OpHeader) command.Command {
			return &command.GroupResume{OpHeader: h, Queue: m.Queue, Group: m.GroupKey}
		}, &m.GroupKey)
	case transport.OpTenantWeight:
		var m transport.TenantWeight
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Queue, func(h command.OpHeader) command.Command {
			return &command.TenantWeight{OpHeader: h, Queue: m.Queue, Tenant: m.Tenant, Weight: m.Weight}
		}, &m.Tenant)
	case transport.OpTopicCreate:
		var m transport.TopicCreate
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Topic, func(h command.OpHeader) command.Command {
			return &command.TopicCreate{OpHeader: h, Topic: m.Topic, IfMissing: m.IfMissing, Settings: m.Settings}
		})
	case transport.OpTopicDelete:
		var m transport.TopicDelete
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Topic, func(h command.OpHeader) command.Command {
			return &command.TopicDelete{OpHeader: h, Topic: m.Topic, IfUnused: m.IfUnused}
		})
	default:
		var m transport.Subscribe
		return c.queueOp(f, m.Decode, &m.OpHeader, &m.Topic, func(h command.OpHeader) command.Command {
			return &command.Subscribe{
				OpHeader: h, Topic: m.Topic, Queue: m.Queue, Filter: m.Filter,
				Required: m.Required, Session: m.Session, Settings: m.Settings, IfMissing: m.IfMissing,
			}
		}, &m.Queue, &m.Filter)
	}
}

// amend submits a change of messages, for an operator.
func (c *conn) amend(f transport.Frame) error {
	var m transport.Amend
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	o, head, ok := c.operation(&f, &m.OpHeader, len(m.Items))
	if !ok {
		return nil
	}
	if r, bad := c.checkAmend(o.handle.dispatcher, &m); bad {
		c.answer(&o, r)
		return nil
	}
	o.needsRoom = m.Action == api.AmendEdit
	c.submit(o, &command.Amend{
		OpHeader: head, Queue: m.Queue, Action: m.Action, To: m.To,
		AtMillis: m.AtMs, Reset: m.Reset, Items: m.Items, Record: m.Record,
	})
	return nil
}

func (c *conn) checkAmend(d *dispatcher, m *transport.Amend) (transport.Result, bool) {
	switch {
	case len(m.Items) == 0:
		return refusal(api.CodeInvalid, "no messages"), true
	case len(m.Items) > c.b.o.MessagesMax:
		return refusal(api.CodeTooLarge, fmt.Sprintf("%d messages, at most %d", len(m.Items), c.b.o.MessagesMax)), true
	case len(m.Queue) > api.MaxSystemNameBytes, len(m.To) > api.MaxSystemNameBytes:
		return refusal(api.CodeInvalid, "a queue's name is too long"), true
	case lacksAttributes(d.group, m.Items):
		return refusal(api.CodeConflict, "the file with one of the messages is lost on node "+c.b.o.Node+": try again when it has "+
			"come from another node. If no other node has it, `ferry cluster recover` gives its messages up"), true
	case m.Action == api.AmendEdit:
		return c.checkEdit(d, m)
	case m.Action < api.AmendDelete || m.Action > api.AmendSchedule:
		return refusal(api.CodeInvalid, fmt.Sprintf("unknown action %d", m.Action)), true
	}
	return transport.Result{}, false
}

// lacksAttributes reports whether this replica could not apply a change of the messages now.
func lacksAttributes(g Group, items []api.AmendItem) (lacks bool) {
	g.View(func(s *fsm.View) { lacks = len(s.LackedAttributes(items)) > 0 })
	return lacks
}

// checkEdit checks the new record. It refuses edits in machine version 1, because a node with an
// older build could not decode the command, and would stop.
func (c *conn) checkEdit(d *dispatcher, m *transport.Amend) (transport.Result, bool) {
	supported := false
	d.group.View(func(s *fsm.View) { supported = s.Version().EditsMessages() })
	if !supported {
		return refusal(api.CodeUnsupported, "editing a message needs machine version 2: upgrade all nodes"), true
	}
	var check recordCheck
	return check.all(&c.b.o, wire.AppendBytes(nil, m.Record), 1)
}
