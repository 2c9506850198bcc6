package check

import (
	"testing"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// jobStory writes the history of one ID. Times are milliseconds, and each operation takes one. A time is also
// the index of the log entry of that moment, so a message is named by the time of its publish.
type jobStory struct {
	history.Run
	queue    string
	tokens   map[int64]uint64 // of the last lease of each message
	attempts map[int64]int
}

func newJobStory(queue string) *jobStory {
	return &jobStory{Run: history.Run{Drained: 1}, queue: queue, tokens: map[int64]uint64{}, attempts: map[int64]int{}}
}

// do adds a confirmed operation on a message.
func (s *jobStory) do(ms int64, kind history.Kind, message int64) *jobStory {
	o := history.Op{
		Kind: kind, Queue: s.queue, Job: "a", Key: history.Key{Producer: 1, Seq: uint64(message)}, ID: entryAt(message),
		Call: ms * storyMilli, Return: (ms + 1) * storyMilli, Outcome: history.OK, At: entryAt(ms),
	}
	switch kind {
	case history.Deliver:
		s.tokens[message] = uint64(ms)
		s.attempts[message]++
		fallthrough
	case history.Ack, history.Nack, history.Reject:
		o.Token, o.Attempt, o.Redelivered = s.tokens[message], s.attempts[message], s.attempts[message] > 1
	case Redrive:
		o.Queue += deadLetterSuffix
	}
	s.Ops = append(s.Ops, o)
	return s
}

func (s *jobStory) last() *history.Op { return &s.Ops[len(s.Ops)-1] }

func (s *jobStory) publish(ms int64) *jobStory { return s.do(ms, history.Publish, ms) }

// work delivers a message, and settles it 5 ms later.
func (s *jobStory) work(ms int64, settle history.Kind, message int64) *jobStory {
	return s.do(ms, history.Deliver, message).do(ms+5, settle, message)
}

func (s *jobStory) duplicate(ms, of int64) *jobStory {
	o := s.publish(ms).last()
	o.Code, o.At = CodeDuplicate, entryAt(of)
	return s
}

func (s *jobStory) replace(ms, old int64) *jobStory {
	s.publish(ms).last().Replaced = entryAt(old)
	return s
}

// unknown takes the answer from the last operation.
func (s *jobStory) unknown() *jobStory {
	s.last().Outcome, s.last().At = history.Unknown, history.LogPosition{}
	return s
}

func (s *jobStory) refusedRedrive(ms, message int64) *jobStory {
	o := s.do(ms, Redrive, message).unknown().last()
	o.Outcome, o.Code, o.Cause = history.Fail, "conflict", causeIDTaken
	return s
}

func (s *jobStory) listed(ms, message int64, state JobState) *jobStory {
	o := s.do(ms, Listed, message).last()
	o.Code, o.Value = string(state), uint64(ms)
	return s
}

type jobCases map[string]struct {
	story *jobStory
	kinds []string
}

func (all jobCases) check(t *testing.T, checker Checker) {
	for name, c := range all {
		t.Run(name, func(t *testing.T) { requireKinds(t, checker.Check(&c.story.Run), c.kinds...) })
	}
}

func keptAt10() *jobStory      { return newJobStory("keep").publish(10) }
func replacingAt10() *jobStory { return newJobStory("replace").publish(10) }

func TestUniqueJobsFindsEachBrokenPromise(t *testing.T) {
	const ack, reject, deliver = history.Ack, history.Reject, history.Deliver
	keep, replacing := keptAt10, replacingAt10
	leased := func() *jobStory { return replacing().do(20, deliver, 10) }
	dead := func() *jobStory { return keep().work(20, reject, 10) }
	twice, notFreed := []string{KindWaitsTwice}, []string{KindNotFreed}
	jobCases{
		"duplicate, then free": {story: keep().duplicate(15, 10).work(20, ack, 10).publish(30).work(40, ack, 30)},
		"perhaps acked":        {story: keep().work(20, ack, 10).unknown().duplicate(30, 10).publish(40).work(50, ack, 40)},
		"perhaps published":    {story: keep().unknown().duplicate(15, 12)},
		"deleted":              {story: keep().do(20, Remove, 10).publish(30).work(40, ack, 30)},
		"redriven":             {story: dead().publish(30).refusedRedrive(35, 10).work(40, ack, 30).do(50, Redrive, 10).duplicate(55, 10).work(60, ack, 10)},
		"perhaps redriven":     {story: dead().do(30, Redrive, 10).unknown().duplicate(35, 10).work(40, ack, 10)},
		"replaced":             {story: replacing().replace(20, 10).replace(30, 20).work(40, ack, 30)},
		"successor":            {story: leased().publish(30).listed(35, 10, jobLeased).listed(35, 30, jobSuccessor).replace(40, 30).do(50, ack, 10).work(60, ack, 40)},
		"listed one by one":    {story: keep().listed(15, 10, jobWaiting).work(20, ack, 10).publish(30).listed(35, 30, jobWaiting)},

		"stored twice":             {keep().publish(15).work(20, ack, 10).work(30, ack, 15), twice},
		"stored beside a redriven": {dead().do(30, Redrive, 10).publish(35).work(40, ack, 10).work(50, ack, 35), twice},
		"redriven onto a job":      {replacing().work(20, reject, 10).publish(30).do(35, Redrive, 10).work(40, ack, 30).work(50, ack, 10), twice},
		"two successors":           {leased().publish(30).publish(40).do(50, ack, 10).work(60, ack, 30).work(70, ack, 40), twice},
		"listed twice":             {replacing().publish(15).listed(20, 10, jobWaiting).listed(20, 15, jobWaiting), twice},
		"ready beside a lease":     {leased().publish(30).listed(35, 10, jobLeased).listed(35, 30, jobWaiting), twice},
		"successor of nothing":     {replacing().listed(20, 10, jobSuccessor), twice},
		"leased twice":             {leased().publish(30).work(40, ack, 30).do(50, ack, 10), []string{KindOverlap}},
		"taken after an ack":       {keep().work(20, ack, 10).duplicate(30, 10), notFreed},
		"taken after a delete":     {keep().do(20, Remove, 10).duplicate(30, 10), notFreed},
		"taken by a dead letter":   {dead().duplicate(30, 10), notFreed},
		"taken by no message":      {keep().duplicate(15, 12), notFreed},
		"redrive onto a free ID":   {dead().publish(30).work(40, ack, 30).refusedRedrive(50, 10), notFreed},
		"replaced twice":           {replacing().replace(20, 10).replace(30, 10), []string{KindAfterEnd}},
		"replaced, and run":        {replacing().replace(20, 10).work(30, ack, 10), []string{KindAfterEnd}},
		"replaced without option":  {keep().replace(20, 10), []string{KindOutcome}},
		"not replaced":             {replacing().duplicate(20, 10), []string{KindOutcome}},
	}.check(t, UniqueJobs{Replacing: []string{"replace"}})
	requireKinds(t, UniqueJobs{Floors: UniqueJobsFloors{Stays: 1}}.Check(&keep().Run), KindVacuous)
}

func TestAccountingWantsTheLastMessageOfAUniqueJob(t *testing.T) {
	const ack, nack, reject = history.Ack, history.Nack, history.Reject
	keep, replacing := keptAt10, replacingAt10
	redriven := func(s *jobStory) *jobStory { return s.do(50, Redrive, 10) }
	lost, unsettled := []string{KindLost}, []string{KindUnsettled}
	jobCases{
		"duplicate":               {story: keep().duplicate(15, 10).work(20, ack, 10)},
		"deleted":                 {story: keep().do(20, Remove, 10)},
		"redriven":                {story: redriven(keep().work(20, reject, 10)).work(60, ack, 10)},
		"replaced":                {story: replacing().replace(20, 10).work(30, ack, 20)},
		"replaced without answer": {story: replacing().publish(20).unknown().work(30, ack, 20)},
		"successor for a retry":   {story: replacing().publish(22).work(20, nack, 10).work(30, ack, 22)},

		"the last one lost":      {replacing().replace(20, 10), lost},
		"the older one won":      {replacing().publish(22).work(20, nack, 10).work(30, ack, 10), lost},
		"lost beside an unknown": {replacing().publish(20).unknown(), lost},
		"lost without option":    {keep().publish(20).work(30, ack, 20), lost},
		"duplicate stored":       {keep().duplicate(15, 10).work(20, ack, 10).work(30, ack, 15), []string{KindGhost}},
		"lost by a redrive":      {redriven(replacing().work(20, reject, 10).publish(30).work(40, ack, 30)), unsettled},
		"back without a redrive": {keep().work(20, reject, 10).work(30, nack, 10), []string{KindAfterAck}},
	}.check(t, Accounting{Replacing: []string{"replace"}})
}

func TestConservationOfUniqueJobs(t *testing.T) {
	// counted has a job that is replaced, one that expires as a dead letter, and one that is redriven and deleted.
	counted := func(change func(q, letters *history.Queue)) *jobStory {
		s := replacingAt10().replace(20, 10).work(30, history.Reject, 20)
		s.publish(40).work(50, history.Reject, 40).do(60, Redrive, 40).do(70, Remove, 40)
		q := history.Queue{Name: "replace", Published: 4, Replaced: 1, Dead: 2, Purged: 1}
		letters := history.Queue{Name: "replace.dlq", Published: 2, Expired: 1}
		change(&q, &letters)
		s.Replicas = []history.Replica{{Queues: []history.Queue{q, letters}}}
		return s
	}
	right := counted(func(_, _ *history.Queue) {})
	jobCases{
		"right":                   {story: right},
		"a letter fell out":       {counted(func(_, letters *history.Queue) { letters.Expired = 0 }), []string{KindSum}},
		"redriven, and expired":   {counted(func(_, letters *history.Queue) { letters.Expired = 2 }), []string{KindSum}},
		"a replacement uncounted": {counted(func(q, _ *history.Queue) { q.Replaced = 0 }), []string{KindSum, KindTotals}},
		"a successor is left":     {counted(func(q, _ *history.Queue) { q.Dead, q.Scheduled = 1, 1 }), []string{KindLeft, KindTotals}},
	}.check(t, Conservation{LettersExpire: true})
	requireKinds(t, Conservation{}.Check(&right.Run), KindSum)
}
