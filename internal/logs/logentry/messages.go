package logentry

import (
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/logs/logjson"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// bodyMax is how much of a message's body is printed.
const bodyMax = 64

// messages converts records. A malformed one has no body and the size -1.
func messages(records []byte, count uint32) (all logjson.Messages) {
	cursor := wire.NewCursor(records)
	for range count {
		body, size, attributes := message(cursor.Bytes())
		if cursor.Err() != nil {
			break
		}
		all.Bodies, all.Sizes = append(all.Bodies, body), append(all.Sizes, size)
		all.Attributes = append(all.Attributes, attributes)
	}
	if cursor.Done() != nil { // refused as a whole
		for i := range all.Bodies {
			all.Bodies[i], all.Sizes[i] = "", -1
		}
		all.Attributes = nil
	}
	if !slices.ContainsFunc(all.Attributes, func(a logjson.Attributes) bool { return a != logjson.Attributes{} }) {
		all.Attributes = nil
	}
	return all
}

func message(b []byte) (body string, size int, a logjson.Attributes) {
	var info record.Info
	if err := info.Peek(b); err != nil {
		return "", -1, a
	}
	a = attributes(&info)
	exchange, key := record.Origin(b)
	a.Exchange, a.RoutingKey = text(exchange), text(key)
	v, err := record.Parse(b)
	if err != nil {
		return "", info.Logical, a
	}
	head := v.Body()
	head = head[:min(len(head), bodyMax)]
	return text(head), info.Logical, a
}

// text replaces bytes that are no valid text.
func text(b []byte) string { return strings.ToValidUTF8(string(b), "\uFFFD") }

func attributes(i *record.Info) (a logjson.Attributes) {
	has := i.Present.Has
	if has(record.TagPriority) {
		priority := i.Priority
		a.Priority = &priority
	}
	a.Group, a.DedupID = textIf(has(record.TagGroupKey), i.Group), textIf(has(record.TagDedupID), i.DedupID)
	a.Tenant, a.Subject = textIf(has(record.TagTenant), i.Tenant), textIf(has(record.TagSubject), i.Subject)
	a.ReplyTo = textIf(has(record.TagReplyTo), i.ReplyTo)
	a.TTLMillis, a.DelayMillis = timeIf(has(record.TagTTL), i.TTLMillis), timeIf(has(record.TagDelay), i.DelayMillis)
	a.DeliverAtMillis = timeIf(has(record.TagDeliverAt), i.DeliverAtMillis)
	a.DeadlineMillis = timeIf(has(record.TagDeadline), i.DeadlineMillis)
	return a
}

func textIf(present bool, b []byte) string {
	if !present {
		return ""
	}
	return text(b)
}

func timeIf(present bool, millis uint64) uint64 {
	if !present {
		return 0
	}
	return millis
}

func items(all []api.SettleItem) []logjson.Item {
	out := make([]logjson.Item, len(all))
	for i, s := range all {
		out[i] = logjson.Item{Incarnation: s.Incarnation, Place: s.Place, Token: s.Token,
			Action: named(actions[:], uint8(s.Action)), Reason: named(reasons[:], uint8(s.Reason)),
			DelayMillis: s.DelayMs, Error: s.Error}
	}
	return out
}

// administration converts the commands that create, change and delete queues and
// topics, and those of operators.
func administration(x command.Command) (c logjson.Command) {
	switch x := x.(type) {
	case *command.QueueCreate:
		c = numbered(&x.OpHeader)
		c.PolicyOwner, c.Escapes = x.PolicyOwner, x.Escapes
		c.RoomBytes, c.AssuredBytes = x.Room.Bytes, x.Room.Assured
		c.Queue, c.Settings, c.IfMissing = x.Queue, new(x.Settings), x.IfMissing
		c.Durability = x.Durability
		if !x.Options.IsZero() {
			c.Options = options(api.OptionsChange{Set: x.Options})
		}
	case *command.QueueOptions:
		c = numbered(&x.OpHeader)
		c.Queue, c.Options = x.Queue, options(x.Change)
	case *command.QueueChange:
		c = numbered(&x.OpHeader)
		c.PolicyOwner = x.PolicyOwner
		c.Queue, c.Settings, c.Named, c.Options = x.Queue, new(x.Change.Settings), x.Change.Named, options(x.Change.Options)
	case *command.QueueTouch:
		c = numbered(&x.OpHeader)
		c.Queue = x.Queue
	case *command.QueueUpdate:
		c = numbered(&x.OpHeader)
		c.Queue, c.Settings = x.Queue, new(x.Settings)
	case *command.QueueDelete:
		c = numbered(&x.OpHeader)
		c.Queue, c.IfEmpty, c.IfUnused = x.Queue, x.IfEmpty, x.IfUnused
		c.OnlyReady, c.Force, c.IfNoneWaiting = x.OnlyReady, x.Force, x.IfNoneWaiting
	case *command.QueuePurge:
		c = numbered(&x.OpHeader)
		c.Queue, c.WithTaken, c.WithDedupIDs = x.Queue, x.Taken, x.DedupIDs
	case *command.QueuePause:
		c = numbered(&x.OpHeader)
		c.Queue, c.Paused = x.Queue, x.Paused
	case *command.TopicCreate:
		c = numbered(&x.OpHeader)
		c.Topic, c.TopicSettings, c.IfMissing = x.Topic, new(x.Settings), x.IfMissing
		c.Durability = x.Durability
	case *command.TopicDelete:
		c = numbered(&x.OpHeader)
		c.Topic, c.IfUnused = x.Topic, x.IfUnused
	case *command.Subscribe:
		c = numbered(&x.OpHeader)
		c.Topic, c.Queue, c.Filter, c.Settings = x.Topic, x.Queue, x.Filter, new(x.Settings)
		c.Required, c.Bound, c.IfMissing, c.Escapes = x.Required, x.Session, x.IfMissing, x.Escapes
		c.RoomBytes, c.AssuredBytes = x.Room.Bytes, x.Room.Assured
		c.Durability = x.Durability
		if !x.Options.IsZero() {
			c.Options = options(api.OptionsChange{Set: x.Options})
		}
	case *command.ExchangeCreate:
		c = numbered(&x.OpHeader)
		c.PolicyOwner = x.PolicyOwner
		c.Exchange, c.Properties = x.Name, new(x.Exchange)
		c.Properties.Labels = slices.Clone(x.Exchange.Labels)
	case *command.ExchangeRelabel:
		c = numbered(&x.OpHeader)
		c.Exchange = x.Name
		c.Options = options(api.OptionsChange{Set: api.QueueOptions{Labels: x.Set}, RemoveLabels: slices.Clone(x.Remove)})
	case *command.ExchangeDelete:
		c = numbered(&x.OpHeader)
		c.Exchange, c.IfUnused = x.Name, x.IfUnused
	case *command.Bind:
		c = numbered(&x.OpHeader)
		c.Binding, c.If = binding(x.Binding), x.If
	case *command.Unbind:
		c = numbered(&x.OpHeader)
		c.Binding, c.If = binding(x.Binding), x.If
	case *command.Schedule:
		c = numbered(&x.OpHeader)
		c.Action, c.Schedule = x.Action.String(), new(x.Schedule)
		c.Schedule.Record = nil
		if len(x.Schedule.Record) > 0 {
			c.Messages = messages(wire.AppendBytes(nil, x.Schedule.Record), 1)
		}
	case *command.Amend:
		c = numbered(&x.OpHeader)
		c.Queue, c.To, c.AtMillis, c.Reset, c.DedupIDs = x.Queue, x.To, x.AtMillis, x.Reset, x.DedupIDs
		c.Priorities = x.Priorities
		c.Action = named(amendments[:], uint8(x.Action))
		if len(x.Record) > 0 {
			c.Messages = messages(wire.AppendBytes(nil, x.Record), 1)
		}
		for _, t := range x.Items {
			c.Targets = append(c.Targets, logjson.Target{Place: t.Place, Index: t.Index, Position: t.Position})
		}
	case *command.Keep:
		c = numbered(&x.OpHeader)
		c.History, c.RoomBytes, c.RoomMemory = new(x.Settings), x.Room.Bytes, x.Room.Memory
	case *command.Replay:
		c = numbered(&x.OpHeader)
		c.Queue, c.Action, c.Replay, c.Step = x.Queue, x.Action.String(), new(x.Replay), new(x.Step)
	case *command.Breaker:
		c = numbered(&x.OpHeader)
		c.Queue, c.Action = x.Queue, named(breakerActions[:], uint8(x.Action))
	case *command.GroupResume:
		c = numbered(&x.OpHeader)
		c.Queue, c.Group = x.Queue, x.Group
	case *command.TenantWeight:
		c = numbered(&x.OpHeader)
		c.Queue, c.Tenant, c.Weight = x.Queue, x.Tenant, x.Weight
	}
	return c
}

// options returns a copy that shares no labels with the command.
func options(c api.OptionsChange) *api.OptionsChange {
	c.Set.Labels = slices.Clone(c.Set.Labels)
	return &c
}

// binding returns a copy that shares no arguments with the command.
func binding(b api.Binding) *api.Binding {
	b.Arguments = slices.Clone(b.Arguments)
	return &b
}
