package modeltest

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// The model of the notifications of SNS, and their generator.

const topicWindow = 300_000

var (
	topicLabel = api.Label{Name: "sqs.topic", Value: "true"}
	snsTopics  = []string{"events.fifo", "news.fifo"}
)

// notification is the one that an operation has come to.
type notification struct {
	id         string // "": it has none
	first      api.MessageID
	verdict    api.Verdict // of the topic
	queued     bool
	unroutable bool // it was counted so
}

func (m *Model) needsMarks(name string) bool {
	return m.version >= 11 && slices.Contains(m.exchanges[name].Labels, topicLabel)
}

// markFault returns why an exchange that exists refuses an address.
func (m *Model) markFault(a routed.Address) api.Verdict {
	switch marked := a.Mark != routed.Unmarked; {
	case marked == m.needsMarks(a.Exchange):
		return api.Verdict{}
	case marked:
		return api.Verdict{Code: api.CodeNotFound, Cause: api.CauseNoExchange}
	}
	return api.Verdict{Code: api.CodeDenied, Cause: api.CauseSNSTopic}
}

// storeMarked is storeRouted for a part of a notification.
func (m *Model) storeMarked(d Draft, id api.MessageID) (api.Verdict, uint64) {
	n, topic := &m.notification, d.Address.Exchange
	known := func() int {
		return slices.IndexFunc(m.topicIDs[topic], func(e dedupEntry) bool { return e.dedupID == n.id })
	}
	if d.Address.Mark != routed.Further {
		*n = notification{id: d.DedupID, first: id}
		if i := known(); i >= 0 {
			first := m.topicIDs[topic][i].first
			n.verdict = api.Verdict{Code: api.CodeDuplicate, FirstIndex: first.Index, FirstPosition: first.Position}
			m.count(nil, api.DropDuplicate)
			m.countTraffic(d.Address, 0)
		}
	}
	if n.verdict.Code != api.CodeOK {
		return n.verdict, 0
	}
	queues := m.allDestinations(d)
	isNew := len(queues) == 0 || slices.ContainsFunc(queues, func(q *queue) bool {
		return m.checkID(m.copyTarget(q, d), d).Code != api.CodeDuplicate
	})
	if d.Address.Mark != routed.Further {
		n.unroutable = len(queues) == 0
	} else if n.unroutable && len(queues) > 0 {
		m.drops[api.DropUnroutable]--
		n.unroutable = false
	}
	if n.queued {
		m.lastStored = id
	}
	v, copies := m.storeCopies(d, id)
	n.queued = m.lastStored == id
	if n.id != "" && isNew && v.Code != api.CodeBusy && known() < 0 {
		if len(m.topicIDs[topic]) == 0 {
			m.lastID++
		}
		m.topicIDs[topic] = append(m.topicIDs[topic], dedupEntry{dedupID: n.id, first: n.first, until: m.clock.LeaseMillis + topicWindow})
	}
	return v, copies
}

// copyTarget returns a queue as the target of a routed message.
func (m *Model) copyTarget(q *queue, d Draft) target {
	return target{queue: q, behindTopic: d.Address.Mark != routed.Unmarked && m.notification.id != ""}
}

// leavesIDs reports whether a queue leaves it to the topic to remember an ID.
func (to target) leavesIDs() bool { return to.behindTopic && to.windowMillis() <= topicWindow }

// byIDAlone returns the verdict of a queue's window, as it counts behind a FIFO topic.
func (to target) byIDAlone(v api.Verdict) api.Verdict {
	if v.Code == api.CodeConflict && to.behindTopic {
		v.Code = api.CodeDuplicate
	} else if v.Code == api.CodeBusy && to.leavesIDs() {
		return api.Verdict{}
	}
	return v
}

// sameIDs compares the number of all deduplication IDs.
func sameIDs(m *Model, s fsm.State) error {
	n := 0
	for _, q := range m.queues {
		n += len(q.window.entries)
	}
	for _, t := range m.topics {
		n += len(t.window.entries)
	}
	for _, ids := range m.topicIDs {
		n += len(ids)
	}
	if got := s.IDMemory() / fsm.IDBytes; got != uint64(n) {
		return fmt.Errorf("%d deduplication IDs, want %d", got, n)
	}
	return nil
}

// snsCommand returns a command that concerns a topic of SNS.
func (g *generator) snsCommand(t *rapid.T) Command {
	topic := choose(t, "topic", snsTopics...)
	_, exists := g.m.exchanges[topic]
	switch p := percent(t, "about SNS"); {
	case !exists && p < 90:
		e := api.Exchange{Labels: []api.Label{topicLabel}, AutoDelete: percent(t, "auto-delete") < 20}
		if percent(t, "no topic") < 5 {
			e.Labels = nil
		}
		return Command{Command: &command.ExchangeCreate{OpHeader: g.header(t), Name: topic, Exchange: e}}
	case p < 2:
		return Command{Command: &command.ExchangeDelete{OpHeader: g.header(t), Name: topic}}
	case p < 4:
		return Command{Command: &command.ExchangeCreate{OpHeader: g.header(t), Name: "x", Exchange: api.Exchange{Alternate: topic}}}
	case p < 6:
		return Command{Command: &command.Bind{OpHeader: g.header(t), Binding: api.Binding{Source: g.exchangeName(t), Destination: topic, ToExchange: true}}}
	case p < 12:
		s := api.QueueSettings{DedupMs: choose[uint32](t, "window", topicWindow, topicWindow+1000), DedupCapacity: choose[uint32](t, "capacity", 2, 8)}
		return Command{Command: &command.QueueCreate{OpHeader: g.header(t), Queue: choose(t, "queue", queues...), Settings: s}}
	case p < 30:
		b := api.Binding{Source: topic, Destination: g.queue(t), Key: choose(t, "key", "a", "b")}
		if percent(t, "stray attributes") < 15 {
			b.Arguments = []byte(redriveArguments)
		}
		return Command{Command: &command.Bind{OpHeader: g.header(t), Binding: b}}
	case p < 40:
		x := &command.Route{OpHeader: g.header(t)}
		x.Ordered, x.Predecessor = false, 0
		drafts := g.notifications(t, 1)
		x.Count, x.Records = routedRecords(drafts)
		return Command{Command: x, Drafts: drafts}
	}
	var p command.CommitPublish
	drafts := g.notifications(t, 3)
	p.Count, p.Records = routedRecords(drafts)
	return Command{Command: &command.Commit{OpHeader: g.header(t), Publishes: []command.CommitPublish{p}}, Drafts: drafts}
}

// notifications returns the messages of some notifications, with up to so many copies each.
func (g *generator) notifications(t *rapid.T, copies int) (all []Draft) {
	g.unique++
	for i := range pick(t, 1, 3, "notifications") {
		d := Draft{Content: []byte(choose(t, "content", "one content", "another one")), DedupID: choose(t, "dedup id", "", "d0", "d1", "d2", "d3", "d4", "d5")}
		if i == 0 {
			g.order(t, &d)
		}
		d = d.sealed("")
		d.Address = routed.Address{Exchange: choose(t, "topic", snsTopics...), Mark: choose(t, "mark", routed.First, routed.First, routed.First, routed.Filtered)}
		n := pick(t, 1, copies, "copies")
		if d.Address.Mark == routed.Filtered {
			n = 1
		}
		if g.m.version < 11 || percent(t, "overtaken") < 3 {
			d.Address.Mark = routed.Unmarked
		}
		for range n {
			d.Address.Keys = choose(t, "keys", []string{"a"}, []string{"b"}, []string{"a", "b"}, []string{"c"})
			all = append(all, d)
			if d.Address.Mark != routed.Unmarked {
				d.Address.Mark = routed.Further
			}
		}
	}
	return all
}

func routedRecords(drafts []Draft) (count uint32, messages []byte) {
	for _, d := range drafts {
		messages = wire.AppendBytes(messages, append(d.Address.AppendTo(nil), d.Record...))
	}
	return uint32(len(drafts)), messages
}

// Histories in which topics of SNS are used before, across and after the raise to version 11.
func TestNotificationsAgainstModel(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	c := newCoverage()
	missed := func() []string {
		return slices.DeleteFunc([]string{"topics with IDs", "repeated notifications", "IDs that a topic has forgotten"}, func(what string) bool {
			return c.seen[what] > seenMin
		})
	}
	checkUntil(t, func() bool { return len(missed()) == 0 }, func(t *rapid.T) {
		h := newHistory(t, c)
		h.generate.newest, h.generate.sns, h.generate.jobs = command.VersionCurrent, true, percent(t, "jobs") < 20
		h.apply(t, []Command{{Command: &command.SetVersion{Version: 10}}})
		raisedAt := choose(t, "raised at", 0, entries/4, entries/2)
		for i := range entries {
			if i == raisedAt {
				h.apply(t, []Command{{Command: &command.SetVersion{Version: command.VersionCurrent}}})
			}
			h.step(t)
			hasIDs := func() bool {
				return slices.ContainsFunc(slices.Collect(maps.Values(h.model.topicIDs)), func(ids []dedupEntry) bool { return len(ids) > 0 })
			}
			c.see(hasIDs(), "topics with IDs")
			c.see(h.model.notification.verdict.Code == api.CodeDuplicate, "repeated notifications")
			if i == entries*3/4 && hasIDs() {
				h.clock.LeaseMillis += topicWindow
				h.apply(t, nil)
				c.see(!hasIDs(), "IDs that a topic has forgotten")
			}
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	if all := missed(); len(all) > 0 && !t.Failed() {
		t.Errorf("the run did not reach %q", all)
	}
}
