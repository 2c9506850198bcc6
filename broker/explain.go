package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// explainVerify limits how long an explanation waits for a majority. Without one, the
// missing majority is the answer.
const explainVerify = 2 * time.Second

// explainPeers limits how long an explanation waits for the other nodes, which know whether
// their clients are too slow.
const explainPeers = time.Second

// fullMax limits how many slow connections an explanation checks.
const fullMax = 100

// explain returns why a queue delivers no messages, or fewer than it could. It also works
// without a leader, from this node's state, because the missing leader is a reason.
func (qs *queries) explain(ctx context.Context, rep *replica, q *transport.Query) (transport.QueryReply, error) {
	if q.Stale {
		reply, err := qs.explainLocally(rep, q)
		return qs.addUnapplied(rep, reply, err)
	}
	route, leader := rep.route()
	switch route {
	case dispatch.Leads:
		reply, err := qs.explainAsLeader(ctx, rep, q)
		if !errors.Is(err, api.CodeNotLeader) {
			return reply, err
		}
	case dispatch.Forwards:
		return qs.explainAtLeader(ctx, rep, leader, q)
	}
	reply, err := qs.explainLocally(rep, q, qs.noLeaderReason(leader))
	return qs.addUnapplied(rep, reply, err)
}

func (qs *queries) noLeaderReason(known string) transport.ExplainReason {
	r := transport.ExplainReason{Kind: api.ExplainNoLeader, Text: "no leader is known at node " + qs.o.Node, Name: qs.o.Node}
	if known != "" && known != qs.o.Node {
		r.Text, r.Name = "node "+qs.o.Node+" has no link to the leader "+known, known
	}
	return r
}

// explainAsLeader explains a queue on the leader. The error is CodeNotLeader if this node
// is no longer the leader.
func (qs *queries) explainAsLeader(ctx context.Context, rep *replica, q *transport.Query) (transport.QueryReply, error) {
	ctx, cancel := context.WithTimeout(ctx, explainVerify)
	defer cancel()
	g := rep.group.get()
	switch err := g.Verify(ctx); {
	case errors.Is(err, api.CodeNotLeader):
		return transport.QueryReply{}, err
	case err != nil:
		return qs.explainLocally(rep, q, transport.ExplainReason{
			Kind: api.ExplainNoQuorum, Name: qs.o.Node,
			Text: "the leader " + qs.o.Node + " reaches no majority: " + err.Error(),
		})
	}
	reply, err := qs.explainLocally(rep, q)
	if rep.group.get() != g {
		return transport.QueryReply{}, transport.Errorf(api.CodeNotLeader, "the replica on node %s was rebuilt", qs.o.Node)
	}
	reply.Stale = false
	if err != nil {
		return reply, err
	}
	if others := qs.slowElsewhere(ctx, q); len(others) > 0 {
		var x transport.ExplainReply
		if err := x.Decode(reply.Body); err != nil {
			return reply, err
		}
		x.Reasons = append(x.Reasons, others...)
		reply.Body = x.AppendTo(nil)
	}
	return reply, nil
}

// slowElsewhere asks the other nodes for slow clients. It ignores nodes that do not answer
// in time: if a node is down, its consumers are detached.
func (qs *queries) slowElsewhere(ctx context.Context, q *transport.Query) (full []transport.ExplainReason) {
	ctx, cancel := context.WithTimeout(ctx, explainPeers)
	defer cancel()
	there := *q
	there.Stale = true
	ask := there.AppendTo(nil)
	peers := qs.linked()
	answers := make([][]transport.ExplainReason, len(peers))
	var asked sync.WaitGroup
	for i, node := range peers {
		asked.Go(func() { answers[i] = qs.slowAt(ctx, node, ask) })
	}
	asked.Wait()
	full = slices.Concat(answers...)
	slices.SortFunc(full, func(a, b transport.ExplainReason) int { return strings.Compare(a.Name, b.Name) })
	return full
}

func (qs *queries) slowAt(ctx context.Context, node string, ask []byte) (full []transport.ExplainReason) {
	body, err := qs.o.Peers.Request(ctx, node, requestQuery, ask)
	var reply transport.QueryReply
	if err == nil {
		err = reply.Decode(body)
	}
	var x transport.ExplainReply
	if err == nil {
		err = x.Decode(reply.Body)
	}
	if err != nil {
		qs.o.Logger.Debug("another node explains nothing", "node", node, "err", err)
		return nil
	}
	for _, r := range x.Reasons {
		if r.Kind == api.ExplainWindow {
			full = append(full, r)
		}
	}
	return full
}

func (qs *queries) explainAtLeader(ctx context.Context, rep *replica, leader string, q *transport.Query) (transport.QueryReply, error) {
	var reply transport.QueryReply
	body, err := qs.o.Peers.Request(ctx, leader, requestQuery, q.AppendTo(nil))
	if err != nil && transport.AsError(err).Code.Retryable() {
		return qs.explainLocally(rep, q, transport.ExplainReason{
			Kind: api.ExplainNoLeader, Text: "the leader " + leader + " does not answer: " + err.Error(), Name: leader,
		})
	}
	if err == nil {
		err = reply.Decode(body)
	}
	return reply, err
}

// explainLocally explains a queue from this node's state. The reasons in first are already
// known, and are the most important ones.
func (qs *queries) explainLocally(rep *replica, q *transport.Query, first ...transport.ExplainReason) (transport.QueryReply, error) {
	reply := transport.QueryReply{Stale: true}
	x := transport.ExplainReply{Queue: q.Name, Reasons: first}
	var ok bool
	rep.group.View(func(s *fsm.View) {
		var reasons []transport.ExplainReason
		reasons, ok = reasonsOf(s, q.Name, qs.o.MessageMax)
		x.Reasons = append(x.Reasons, reasons...)
		reply.Index = s.Index()
	})
	if !ok {
		return reply, transport.Errorf(api.CodeNotFound, "queue %q", q.Name)
	}
	x.Reasons = append(x.Reasons, slowConnections(rep, qs.o.Node, q.Name)...)
	x.Reasons = append(x.Reasons, alarmReasons(rep.dispatcher.Status(), qs.o.Node)...)
	reply.Body = x.AppendTo(nil)
	return reply, nil
}

// alarmReasons returns the alarms that make this node refuse messages. Only the alarms of
// the leader do.
func alarmReasons(s dispatch.Status, node string) (reasons []transport.ExplainReason) {
	for _, k := range dispatch.AlarmKinds {
		if s.Route == dispatch.Leads && s.Alarms&k.Alarm != 0 {
			reasons = append(reasons, transport.ExplainReason{Kind: k.Name, Text: "publishes are refused: " + k.Text, Name: node})
		}
	}
	return reasons
}

// slowConnections returns the number of the queue's consumers that are connected to this
// node and do not read their deliveries.
func slowConnections(rep *replica, node, queue string) []transport.ExplainReason {
	var full []*handle
	for _, h := range rep.handles() {
		if len(full) < fullMax && h.conn.sender.full() {
			full = append(full, h)
		}
	}
	if len(full) == 0 {
		return nil
	}
	consumers := uint64(0)
	rep.group.View(func(s *fsm.View) {
		info, ok := s.Queue(queue)
		for _, h := range full {
			x, _ := s.Session(h.Session)
			for i := range x.Consumers {
				if ok && x.Consumers[i].Incarnation == info.Incarnation {
					consumers++
				}
			}
		}
	})
	if consumers == 0 {
		return nil
	}
	return []transport.ExplainReason{{
		Kind: api.ExplainWindow, Count: consumers, Name: node,
		Text: api.Count(consumers, "consumer") + " at node " + node + " too slow: the client does not read its messages",
	}}
}

// reasonsOf returns the reasons in the state, most important first. ok is false if the
// queue does not exist. messageMax is the largest message that this node accepts.
func reasonsOf(s *fsm.View, name string, messageMax int) (reasons []transport.ExplainReason, ok bool) {
	x, ok := s.Explain(name, uint32(min(messageMax, api.MaxMessageBytes)))
	for i := range x.Reasons {
		y := &x.Reasons[i]
		r := transport.ExplainReason{Kind: y.Kind, Count: y.Count, Name: y.Name, Text: reasonText(y), AtMs: y.WallMillis, TakesBytes: y.Takes}
		switch y.Kind {
		case api.ExplainAloneWaits:
			if y.Session != (api.SessionID{}) {
				r.Name = fmt.Sprintf("%x/%d", y.Session, y.Consumer)
			}
		case api.ExplainUnreadable:
			r.Name = fmt.Sprintf("%d-%d-%d", y.ID.Group, y.ID.Index, y.ID.Position)
		}
		if y.LeaseMillis != 0 {
			r.AtMs = s.Clock().OnWall(y.LeaseMillis)
		}
		reasons = append(reasons, r)
	}
	return reasons, ok
}

// because returns why a breaker opened, as the end of a sentence.
func because(b api.BreakerInfo) string {
	if cause := b.Cause(); cause != "" {
		return ": " + cause
	}
	return ""
}

func reasonText(y *fsm.ExplainedCause) string {
	switch y.Kind {
	case api.ExplainEmpty:
		return "the queue has no waiting messages"
	case api.ExplainStopped:
		return "the subscription is stopped: its owner " + y.Note + " lacks a right on topic " + y.Name +
			" (consume; for a required subscription also manage). Give the right back, or subscribe again as a user who has it"
	case api.ExplainPaused:
		return "the queue is paused"
	case api.ExplainNoConsumer:
		return "the queue has no consumers"
	case api.ExplainConsumersDetached:
		return "no consumer is connected: " + api.Count(y.Count, "detached consumer") + " may reconnect"
	case api.ExplainNoCredit:
		return fmt.Sprintf("%d of %s at the prefetch limit, with %s",
			y.Count, api.Count(y.Of, "connected consumer"), api.Count(y.Held, "unsettled message"))
	case api.ExplainAloneWaits:
		return api.Count(y.Count, "message") + " suspected of crashing a consumer must wait for an idle consumer: all hold messages, " +
			fmt.Sprintf("%d in total", y.Held)
	case api.ExplainAloneHeld:
		return api.Count(y.Count, "consumer") + " cannot get other messages while processing one that is suspected of a crash"
	case api.ExplainBreakerNeedsAcks:
		return "the circuit breaker is half-open and needs a consumer with acks, but only " + api.Count(y.Count, "consumer") + " without acks can get messages"
	case api.ExplainExclusiveWaits:
		text := "the queue is exclusive: " + api.Count(y.Count, "consumer") + " must wait for the active one"
		if y.LeaseMillis != 0 {
			text += ", which is disconnected, to return or expire"
		}
		return text
	case api.ExplainGroupsBusy:
		return api.Count(y.Count, "message group") + " must wait until leased messages are settled"
	case api.ExplainGroupsBlocked:
		return api.Count(y.Count, "message group") + " must wait for the retry of a failed message"
	case api.ExplainGroupsParked:
		return api.Count(y.Count, "message group") + " parked until resumed with ferry group resume"
	case api.ExplainBreakerOpen:
		if y.ByHand {
			return "the circuit breaker is open until an operator closes it"
		}
		return "the circuit breaker is open" + because(y.Breaker)
	case api.ExplainBreakerProbing:
		return "the circuit breaker is half-open and tests " + api.Count(y.Count, "message") + because(y.Breaker)
	case api.ExplainRate:
		return "the dispatch rate of the queue is reached"
	case api.ExplainScheduled:
		return api.Count(y.Count, "message") + " scheduled for later"
	case api.ExplainRetrying:
		return api.Count(y.Count, "message") + " waiting for the next attempt"
	case api.ExplainUnreadable:
		return api.Count(y.Count, "message") + " cannot be delivered: " + y.Note +
			". Start the nodes that are down; ferry doctor --data DIR shows the damage of a stopped node"
	case api.ExplainMissed:
		text := "the subscription missed " + api.Count(y.Count, "message") + " of topic " + y.Name
		switch {
		case !y.Full:
			return text
		case y.Takes < 0:
			return text + ", and misses more because it is full"
		}
		return text + fmt.Sprintf(", and misses those above %d bytes because it is nearly full", y.Takes)
	case api.ExplainTopicRefuses:
		if y.Takes < 0 {
			return "the topic refuses messages for its required subscription " + y.Name + ", which is full"
		}
		return fmt.Sprintf("the topic refuses messages above %d bytes for its required subscription %s, which is nearly full", y.Takes, y.Name)
	case api.ExplainTopicUnseen:
		return api.Count(y.Count, "required subscription") + " of topic " + y.Name + " not checked, and may refuse messages as well"
	case api.ExplainParked:
		return api.Count(y.Count, "dead message") + " waiting for room in " + y.Name
	}
	return y.Kind
}
