package check

import (
	"testing"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// sqsStory writes a history in which each request takes a second. All messages are of one group, and the
// visibility timeout is 10 s. Changes and deletions are for the last receive.
type sqsStory struct {
	run     history.Run
	queue   string
	receive uint32
	counts  map[uint64]int
}

func (s *sqsStory) add(o history.Op, seq uint64) *sqsStory {
	o.Workload, o.Queue, o.Consumer, o.Outcome = "sqs", s.queue, s.receive, history.OK
	o.Key = history.Key{Producer: 1, Seq: seq}
	s.run.Ended++
	o.Call, o.MessageID = s.run.Ended, o.Key.String()
	if o.Kind != history.Deliver {
		s.wait(1)
	}
	o.Return = s.run.Ended
	s.run.Ops = append(s.run.Ops, o)
	return s
}

func (s *sqsStory) wait(seconds int64) *sqsStory {
	s.run.Ended += seconds * int64(time.Second)
	return s
}

// but changes the last operation.
func (s *sqsStory) but(change func(*history.Op)) *sqsStory {
	change(&s.run.Ops[len(s.run.Ops)-1])
	return s
}

func (s *sqsStory) refused(code string) *sqsStory {
	return s.but(func(o *history.Op) { o.Outcome, o.Code = history.Fail, code })
}

func (s *sqsStory) unanswered() *sqsStory {
	return s.but(func(o *history.Op) { o.Outcome = history.Unknown })
}

func (s *sqsStory) send(seqs ...uint64) *sqsStory {
	for _, seq := range seqs {
		s.add(history.Op{Kind: history.Publish, Value: seq}, seq)
	}
	return s
}

// get adds a long poll of one second, with its messages.
func (s *sqsStory) get(seqs ...uint64) *sqsStory {
	s.receive++
	s.add(history.Op{Kind: Take, Value: 1000}, 0)
	for _, seq := range seqs {
		s.counts[seq]++
		s.add(history.Op{Kind: history.Deliver, Value: 10_000, Attempt: s.counts[seq]}, seq)
	}
	return s
}

func (s *sqsStory) change(seq, seconds uint64) *sqsStory {
	return s.add(history.Op{Kind: history.Extend, Value: 1000 * seconds}, seq)
}

func (s *sqsStory) delete(seqs ...uint64) *sqsStory {
	for _, seq := range seqs {
		s.add(history.Op{Kind: history.Ack}, seq)
	}
	return s
}

func (s *sqsStory) work(seqs ...uint64) *sqsStory { return s.get(seqs...).delete(seqs...) }
func (s *sqsStory) fail(seq uint64) *sqsStory     { return s.get(seq).change(seq, 0) }

// dead receives and deletes a message in the dead-letter queue.
func (s *sqsStory) dead(seq uint64) *sqsStory {
	queue := s.queue
	s.queue = "dead-" + queue
	s.work(seq).queue = queue
	return s
}

// healed ends a fault that began with the history.
func (s *sqsStory) healed() *sqsStory {
	s.run.Faults, s.run.Healed = []history.Fault{{To: s.run.Ended}}, s.run.Ended
	return s
}

func TestSQSFindsEachBrokenPromise(t *testing.T) {
	checker := SQS{Workload: "sqs", MaxReceives: 2, Queues: []SQSQueue{{Name: "q", Dead: "dead-q"}, {Name: "f", Dead: "dead-f", FIFO: true}}}
	story := func(queue string, seqs []uint64) *sqsStory {
		return (&sqsStory{run: history.Run{Drained: 1}, queue: queue, counts: map[uint64]int{}}).send(seqs...)
	}
	standard := func(seqs ...uint64) *sqsStory { return story("q", seqs) }
	fifo := func(seqs ...uint64) *sqsStory { return story("f", seqs) }
	otherID := func(o *history.Op) { o.MessageID = "other" }
	atOnce := func(o *history.Op) { o.Return = o.Call }

	for name, s := range map[string]*sqsStory{
		"any order":                   standard(1, 2).work(2).work(1).get(),
		"unconfirmed":                 standard(1).unanswered().send(2).unanswered().work(2),
		"refused in a fault":          standard().wait(9).send(1).refused("ServiceUnavailable").healed(),
		"timeout ends":                standard(1).get(1).get().wait(9).work(1),
		"timeout shortened":           standard(1).get(1).change(1, 2).wait(1).work(1),
		"timeout perhaps shortened":   standard(1).fail(1).unanswered().work(1),
		"timeout perhaps extended":    standard(1).get(1).change(1, 60).unanswered().wait(9).work(1),
		"late extension":              standard(1).get(1).wait(9).change(1, 60).work(1),
		"late deletion":               standard(1).get(1).wait(9).delete(1).work(1),
		"late deletion refused":       fifo(1).get(1).wait(9).delete(1).refused("InvalidParameterValue").work(1),
		"deleted after timeout 0":     standard(1).fail(1).delete(1).get(),
		"refused after timeout 0":     fifo(1).fail(1).delete(1).refused("InvalidParameterValue").work(1),
		"perhaps deleted":             standard(1, 2).work(1).unanswered().work(2).unanswered().wait(9).work(1),
		"dead letter":                 standard(1).fail(1).fail(1).dead(1),
		"dead after a lost answer":    standard(1).fail(1).get().unanswered().dead(1),
		"empty polls in a fault":      standard(1).get().get().but(atOnce).healed().work(1),
		"deduplicated":                fifo(1).refused("ServiceUnavailable").send(1, 1).work(1),
		"batch comes again":           fifo(1, 2, 3).get(1, 2).wait(9).work(1, 2).work(3),
		"dead letter frees its group": fifo(1, 2).fail(1).fail(1).work(2).dead(1),
	} {
		t.Run(name, func(t *testing.T) { requireKinds(t, checker.Check(&s.run)) })
	}

	for name, c := range map[string]struct {
		story *sqsStory
		kind  string
	}{
		"never received":          {standard(1), KindLost},
		"never sent":              {standard().work(1), KindUnexpected},
		"refused and stored":      {standard(1).refused("ServiceUnavailable").work(1), KindGhost},
		"another ID":              {standard(1).get(1).but(otherID).delete(1), KindIdentity},
		"not deduplicated":        {fifo(1, 1).but(otherID).work(1), KindDoubled},
		"never comes again":       {standard(1).get(1), KindUnsettled},
		"refused and deleted":     {standard(1).work(1).refused("ServiceUnavailable"), KindUnsettled},
		"dead letter lost":        {standard(1).fail(1).fail(1), KindUnsettled},
		"deletion lost":           {standard(1).work(1).wait(9).work(1), KindAfterAck},
		"deleted and dead":        {standard(1).fail(1).work(1).dead(1), KindAfterAck},
		"visible too soon":        {standard(1).get(1).wait(7).work(1), KindDuplicated},
		"extension lost":          {standard(1).get(1).change(1, 60).wait(20).work(1), KindDuplicated},
		"receive not counted":     {standard(1).fail(1).get(1).but(func(o *history.Op) { o.Attempt = 1 }).delete(1), KindAttempt},
		"valid handle refused":    {fifo(1).get(1).change(1, 5).refused("MessageNotInflight").delete(1), KindRefused},
		"received too often":      {standard(1).fail(1).fail(1).work(1), KindFailures},
		"dead too soon":           {standard(1).fail(1).dead(1), KindDeadCause},
		"final error in a fault":  {standard(1).refused("QueueDoesNotExist").healed(), KindOutcome},
		"no recovery":             {standard().healed().wait(9).send(1).refused("ServiceUnavailable"), KindFailing},
		"long poll does not wait": {standard().get().but(atOnce), KindTooSoon},
		"long poll misses it":     {standard(1).get().work(1), KindOverdue},
		"not made visible":        {standard(1).fail(1).get().work(1), KindOverdue},
		"overtaken":               {fifo(1, 2).work(2).work(1), KindOrder},
		"overtaken in a batch":    {fifo(1, 2).work(2, 1), KindOrder},
		"retry overtaken":         {fifo(1, 2).fail(1).work(2).work(1), KindOrder},
		"group in flight":         {fifo(1, 2).fail(1).get(1).work(2).wait(9).dead(1), KindOrder},
		"sequence number":         {fifo(1, 2).but(func(o *history.Op) { o.Value = 1 }).work(1, 2), KindIDs},
	} {
		t.Run(name, func(t *testing.T) { requireKinds(t, checker.Check(&c.story.run), c.kind) })
	}

	run := &standard(1).fail(1).healed().fail(1).dead(1).send(2).work(2).run
	checker.Queues, checker.Floors = checker.Queues[:1], SQSFloors{Confirmed: 2, Healed: 1, Changes: 2, DeadLetters: 1}
	requireKinds(t, checker.Check(run))
	for _, checker.Floors = range []SQSFloors{{Confirmed: 3}, {Healed: 2}, {Changes: 3}, {DeadLetters: 2}} {
		requireKinds(t, checker.Check(run), KindVacuous)
	}
}

// in makes the next operations those of another queue or topic.
func (s *sqsStory) in(queue string) *sqsStory {
	s.queue = queue
	return s
}

// unwrap receives and deletes messages in the queue with envelopes.
func (s *sqsStory) unwrap(seqs ...uint64) *sqsStory {
	from := len(s.run.Ops)
	s.in("envelope").work(seqs...)
	for i := from; i < len(s.run.Ops); i++ {
		s.run.Ops[i].Envelope = s.run.Ops[i].Key.String()
	}
	return s
}

func TestSNSFindsEachBrokenPromise(t *testing.T) {
	checker := SQS{Workload: "sqs", MaxReceives: 2, Full: "full", Queues: []SQSQueue{
		{Name: "raw", Dead: "dead-raw", Topic: "t", FIFO: true},
		{Name: "envelope", Dead: "dead-envelope", Topic: "t", FIFO: true, Envelope: true},
	}}
	topic := func(seqs ...uint64) *sqsStory {
		return (&sqsStory{run: history.Run{Drained: 1}, queue: "t", counts: map[uint64]int{}}).send(seqs...)
	}
	both := func(s *sqsStory, seqs ...uint64) *sqsStory { return s.in("raw").work(seqs...).unwrap(seqs...) }
	otherID := func(o *history.Op) { o.MessageID = "other" }
	repeat := func(o *history.Op) { o.Kind, o.MessageID, o.Value = Republish, "other", 0 }
	full := func(o *history.Op) { o.Outcome, o.Code, o.Error = history.Fail, snsThrottled, "the queue full is full" }

	for name, s := range map[string]*sqsStory{
		"in both":                     both(topic(1, 2), 1, 2),
		"the queue has its own ID":    topic(1).in("raw").get(1).but(otherID).delete(1).unwrap(1),
		"unconfirmed":                 both(topic(1).unanswered().send(2).unanswered(), 2),
		"repeated":                    both(topic(1, 1).but(repeat), 1),
		"only the repeat is answered": both(topic(1, 2).unanswered().send(2).but(repeat), 1, 2),
		"full without a fault":        topic().wait(9).send(1).but(full),
		"outcome unknown in a fault":  both(topic(1).refused("InternalError").unanswered().healed(), 1),
	} {
		t.Run(name, func(t *testing.T) { requireKinds(t, checker.Check(&s.run)) })
	}

	for name, c := range map[string]struct {
		story *sqsStory
		kind  string
	}{
		"no raw copy":               {topic(1).unwrap(1), KindLost},
		"no envelope":               {topic(1).in("raw").work(1), KindLost},
		"unconfirmed and only raw":  {topic(1).unanswered().in("raw").work(1), KindHalf},
		"unconfirmed and not raw":   {topic(1).unanswered().unwrap(1), KindHalf},
		"refused and stored":        {both(topic(1).but(full), 1), KindGhost},
		"stored before its repeat":  {both(topic(1).but(full).send(1).but(repeat), 1), KindIdentity},
		"stored twice":              {topic(1, 1).in("raw").fail(1).get(1).but(otherID).delete(1).unwrap(1), KindDoubled},
		"overtaken in one queue":    {topic(1, 2).in("raw").work(1, 2).unwrap(2).unwrap(1), KindOrder},
		"no sequence number":        {both(topic(1, 2).but(func(o *history.Op) { o.Value = 0 }), 1, 2), KindIDs},
		"throttled without a cause": {topic().wait(9).send(1).refused(snsThrottled), KindFailing},
	} {
		t.Run(name, func(t *testing.T) { requireKinds(t, checker.Check(&c.story.run), c.kind) })
	}

	checker.Floors.Refused = 1
	requireKinds(t, checker.Check(&topic(1).but(full).run))
	requireKinds(t, checker.Check(&topic().run), KindVacuous)
}
