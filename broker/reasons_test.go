package broker

import (
	"testing"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// TestReasonsAreSentences: every reason has a text, with the right plural.
func TestReasonsAreSentences(t *testing.T) {
	for _, c := range []struct {
		why  fsm.ExplainedCause
		text string
	}{
		{fsm.ExplainedCause{Kind: api.ExplainConsumersDetached, Count: 1}, "no consumer is connected: 1 detached consumer may reconnect"},
		{fsm.ExplainedCause{Kind: api.ExplainConsumersDetached, Count: 2}, "no consumer is connected: 2 detached consumers may reconnect"},
		{fsm.ExplainedCause{Kind: api.ExplainNoCredit, Count: 1, Of: 1, Held: 1}, "1 of 1 connected consumer at the prefetch limit, with 1 unsettled message"},
		{fsm.ExplainedCause{Kind: api.ExplainNoCredit, Count: 2, Of: 2}, "2 of 2 connected consumers paused, or without link credit"},
		{fsm.ExplainedCause{Kind: api.ExplainNoCredit, Count: 2, Of: 3, Held: 4}, "2 of 3 connected consumers at the prefetch limit, with 4 unsettled messages"},
		{fsm.ExplainedCause{Kind: api.ExplainAloneWaits, Count: 1, Held: 2}, "1 message suspected of crashing a consumer must wait for an idle consumer: all hold messages, 2 in total"},
		{fsm.ExplainedCause{Kind: api.ExplainAloneHeld, Count: 2}, "2 consumers cannot get other messages while processing one that is suspected of a crash"},
		{fsm.ExplainedCause{Kind: api.ExplainBreakerNeedsAcks, Count: 2}, "the circuit breaker is half-open and needs a consumer with acks, but only 2 consumers without acks can get messages"},
		{fsm.ExplainedCause{Kind: api.ExplainExclusiveWaits, Count: 1, LeaseMillis: 1}, "the queue is exclusive: 1 consumer must wait for the active one, which is disconnected, to return or expire"},
		{fsm.ExplainedCause{Kind: api.ExplainExclusiveWaits, Count: 2}, "the queue is exclusive: 2 consumers must wait for the active one"},
		{fsm.ExplainedCause{Kind: api.ExplainTaken, Count: 2, Taker: api.Taker{User: "u", Door: "sqs"}},
			"messages are leased to 2 takes until they are settled or their leases run out; the oldest is a take of user u through sqs"},
		{fsm.ExplainedCause{Kind: api.ExplainGroupsBusy, Count: 1}, "1 message group must wait until leased messages are settled"},
		{fsm.ExplainedCause{Kind: api.ExplainGroupsBlocked, Count: 2}, "2 message groups must wait for the retry of a failed message"},
		{fsm.ExplainedCause{Kind: api.ExplainGroupsParked, Count: 2}, "2 message groups parked until resumed with ferry group resume"},
		{fsm.ExplainedCause{Kind: api.ExplainBreakerProbing, Count: 1}, "the circuit breaker is half-open and tests 1 message"},
		{fsm.ExplainedCause{Kind: api.ExplainScheduled, Count: 2}, "2 messages scheduled for later"},
		{fsm.ExplainedCause{Kind: api.ExplainRetrying, Count: 11}, "11 messages waiting for the next attempt"},
		{fsm.ExplainedCause{Kind: api.ExplainAwaitsRetry, Count: 3}, "3 messages must wait for the retry of a failed message, because the queue keeps its order (--wait-for-retry)"},
		{fsm.ExplainedCause{Kind: api.ExplainUnreadable, Count: 2, Note: "node n1 cannot read it"},
			"2 messages cannot be delivered: node n1 cannot read it. Start the nodes that are down; ferry doctor --data DIR shows the damage of a stopped node"},
		{fsm.ExplainedCause{Kind: api.ExplainMissed, Count: 1, Name: "t"}, "the subscription missed 1 message of topic t"},
		{fsm.ExplainedCause{Kind: api.ExplainMissed, Count: 2, Name: "t", Full: true, Takes: -1}, "the subscription missed 2 messages of topic t, and misses more because it is full"},
		{fsm.ExplainedCause{Kind: api.ExplainMissed, Count: 2, Name: "t", Full: true}, "the subscription missed 2 messages of topic t, and misses those above 0 bytes because it is nearly full"},
		{fsm.ExplainedCause{Kind: api.ExplainTopicRefuses, Count: 2, Name: "s", Takes: -1}, "the topic refuses messages for its required subscription s, which is full"},
		{fsm.ExplainedCause{Kind: api.ExplainTopicRefuses, Count: 1, Name: "s", Takes: 9}, "the topic refuses messages above 9 bytes for its required subscription s, which is nearly full"},
		{fsm.ExplainedCause{Kind: api.ExplainTopicUnseen, Count: 2, Name: "t"}, "2 required subscriptions of topic t not checked, and may refuse messages as well"},
		{fsm.ExplainedCause{Kind: api.ExplainParked, Count: 2, Name: "q.dlq"}, "2 dead messages waiting for room in q.dlq"},
	} {
		if got := new(wording).text(&c.why); got != c.text {
			t.Errorf("%+v: %q, want %q", c.why, got, c.text)
		}
	}
}
