package check

import (
	"testing"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// amqpStory writes a history in which each step takes a second. Client 1 publishes, 2 and 3 consume "all",
// 4 consumes "even" and 5 "dead". Client 3 is at the node n3, and the others at n1.
type amqpStory struct{ run history.Run }

var amqpQueues = map[uint32]string{2: "all", 3: "all", 4: "even", 5: "dead"}

func newAMQPStory() *amqpStory {
	s := &amqpStory{history.Run{Drained: 1, Nodes: []string{"n1", "n2", "n3"}}}
	for i, node := range []string{"n1", "n1", "n3", "n1", "n1"} {
		s.add(uint32(i+1), history.Op{Kind: Connect, Node: node})
	}
	return s
}

func (s *amqpStory) add(client uint32, o history.Op) *amqpStory {
	s.wait(1)
	o.Workload, o.Client, o.Queue, o.Call, o.Return = "amqp", client, amqpQueues[client], s.run.Ended, s.run.Ended
	if o.Outcome == history.Pending {
		o.Outcome = history.OK
	}
	s.run.Ops = append(s.run.Ops, o)
	return s
}

func (s *amqpStory) wait(seconds int64) *amqpStory {
	s.run.Ended += seconds * int64(time.Second)
	return s
}

func (s *amqpStory) publish(outcome history.Outcome, seqs ...uint64) *amqpStory {
	for _, seq := range seqs {
		s.add(1, history.Op{Kind: history.Publish, Key: history.Key{Producer: 1, Seq: seq}, Outcome: outcome})
	}
	return s
}

// get adds a first delivery, and its settle unless that is "".
func (s *amqpStory) get(client uint32, seq uint64, settle history.Kind) *amqpStory {
	return s.deliver(client, seq, false, settle)
}

func (s *amqpStory) again(client uint32, seq uint64) *amqpStory {
	return s.deliver(client, seq, true, history.Ack)
}

func (s *amqpStory) deliver(client uint32, seq uint64, again bool, settle history.Kind) *amqpStory {
	key := history.Key{Producer: 1, Seq: seq}
	s.add(client, history.Op{Kind: history.Deliver, Key: key, Redelivered: again})
	if settle != "" {
		s.add(client, history.Op{Kind: settle, Key: key})
	}
	return s
}

func (s *amqpStory) sync(client uint32) *amqpStory { return s.add(client, history.Op{Kind: Sync}) }

// fault adds a fault of the leader that lasts for two steps.
func (s *amqpStory) fault(name, node string) *amqpStory {
	s.run.Faults = append(s.run.Faults, history.Fault{
		Name: name, Nodes: []string{node}, Leader: true, From: s.run.Ended + 1, To: s.run.Ended + 2*int64(time.Second),
	})
	return s
}

func (s *amqpStory) lose(client uint32, code string) *amqpStory {
	return s.add(client, history.Op{Kind: history.Gone, Error: "EOF", Code: code})
}

func TestAMQPFindsEachBrokenPromise(t *testing.T) {
	const ok, unknown, ack, nack, reject = history.OK, history.Unknown, history.Ack, history.Nack, history.Reject
	checker := AMQP{Workload: "amqp", Dead: "dead", Queues: func(k history.Key) []string {
		switch k.Seq {
		case 2:
			return []string{"all", "even"}
		case 5:
			return []string{"all", "dead"}
		}
		return []string{"all"}
	}}
	story := func(seqs ...uint64) *amqpStory { return newAMQPStory().publish(ok, seqs...) }
	for name, c := range map[string]struct {
		story *amqpStory
		kinds []string
	}{
		"acked":                      {story: story(1, 3).get(2, 1, ack).get(2, 3, ack).sync(2)},
		"two consumers":              {story: story(1, 3).get(2, 3, ack).get(3, 1, ack)},
		"routed":                     {story: story(2).get(2, 2, ack).get(4, 2, ack)},
		"dead-lettered":              {story: story(5).get(2, 5, reject).get(5, 5, ack)},
		"nacked":                     {story: story(1, 3).get(2, 1, nack).get(2, 3, ack).again(2, 1).sync(2)},
		"ack lost with its node":     {story: story(1).sync(3).get(3, 1, ack).fault("kill", "n3").lose(3, "").again(2, 1).sync(2)},
		"last publishes in doubt":    {story: story().publish(unknown, 1, 3).fault("kill", "n1").lose(1, "").get(3, 1, ack)},
		"returned by a stopped node": {story: story(1, 3).fault("restart", "n3").lose(3, "").get(2, 3, ack).get(2, 1, ack)},
		"long without a leader":      {story: story().fault("kill", "n2").wait(15).lose(3, "no_leader")},

		"confirm lost with its node": {story(1).fault("kill", "n1").lose(1, ""), []string{KindLost}},
		"lost in one queue":          {story(2).get(2, 2, ack), []string{KindLost}},
		"dead letter lost":           {story(5).get(2, 5, reject), []string{KindLost}},
		"routed in part":             {story().publish(unknown, 2).get(4, 2, ack), []string{KindHalf}},
		"a gap":                      {story().publish(unknown, 1, 3).get(2, 3, ack), []string{KindSkipped}},
		"gone without an ack":        {story(1).get(2, 1, nack), []string{KindUnsettled}},
		"publish got a nack":         {story().publish(history.Fail, 1), []string{KindOutcome}},
		"never published":            {story().get(2, 1, ack), []string{KindUnexpected}},
		"no binding":                 {story(1).get(2, 1, ack).get(4, 1, ack), []string{KindUnmatched}},
		"dead without a reject":      {story(5).get(5, 5, ack).get(2, 5, reject), []string{KindDeadCause}},
		"repeated while leased":      {story(1).get(2, 1, "").fault("kill", "n2").again(2, 1), []string{KindRepeated}},
		"repeated after its ack":     {story(1).get(2, 1, ack).again(2, 1), []string{KindRepeated}},
		"given to two survivors":     {story(1).get(2, 1, ack).again(3, 1).sync(2).sync(3), []string{KindDuplicated}},
		"stored ack lost":            {story(1).get(3, 1, ack).sync(3).fault("kill", "n3").lose(3, "").again(2, 1).sync(2), []string{KindDuplicated}},
		"stored twice":               {story(1).get(2, 1, ack).get(3, 1, ack), []string{KindDoubled}},
		"forwarded twice":            {story(5).get(2, 5, reject).get(5, 5, nack).get(5, 5, ack), []string{KindDoubled}},
		"reordered":                  {story(1, 3).get(2, 3, ack).get(2, 1, ack), []string{KindOrder}},
		"reordered by a kill":        {story(1, 3).fault("kill", "n3").lose(3, "").get(2, 3, ack).get(2, 1, ack), []string{KindOrder}},
		"survivor disconnected":      {story().fault("kill", "n2").lose(3, ""), []string{KindDisconnected}},
		"no patience for a leader":   {story().fault("kill", "n2").wait(5).lose(3, "no_leader"), []string{KindDisconnected}},
		"long after the fault":       {story().fault("pause", "n3").wait(60).lose(3, ""), []string{KindDisconnected}},
	} {
		t.Run(name, func(t *testing.T) { requireKinds(t, checker.Check(&c.story.run), c.kinds...) })
	}
	run := &story(1).get(2, 1, ack).fault("kill", "n1").run
	run.Healed = run.Ended
	checker.Floors = AMQPFloors{Confirmed: 1, Survivors: 1}
	requireKinds(t, checker.Check(run))
	for _, checker.Floors = range []AMQPFloors{{Confirmed: 2}, {Healed: 1}, {DeadLetters: 1}, {Survivors: 2}} {
		requireKinds(t, checker.Check(run), KindVacuous)
	}

	outage := story().fault("wrong MTU", "n1").wait(15)
	for client := uint32(1); client <= 5; client++ {
		outage.lose(client, "no_leader")
	}
	outage.run.Faults[0].To = outage.run.Ended + 1
	checker.Floors = AMQPFloors{Survivors: 1}
	requireKinds(t, checker.Check(&outage.run))
}
