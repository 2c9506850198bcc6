package finding

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	askMax    = 20  // queues about which one kind of question is asked for a sample
	probeRest = 100 // a probe rests this many times longer than it took
)

// Sample is what a user sees of the cluster at one time.
type Sample struct {
	At         time.Time
	Queues     []status.Queue // by name, with the dead-letter queues
	Missing    []string       // shards that did not answer
	Drops      []client.DropInfo
	Unroutable []status.Unroutable
	Cluster    status.Cluster
	MayLook    func(queue string) bool
	Grown      func(queue string) float32 // by how many messages a backlog has grown in the last minutes
}

// queue returns the queue with a name, and whether the sample has it.
func (s *Sample) queue(name string) (status.Queue, bool) {
	if q := status.Find(s.Queues, name); q != nil {
		return *q, true
	}
	return status.Queue{}, false
}

// title returns how pages show a name, which need not be that of a queue.
func (s *Sample) title(name string) string {
	if q, ok := s.queue(name); ok {
		return q.Title()
	}
	if vhost.IsHashed(name) {
		return name // the page looks it up
	}
	return words.Names(nil).Title(name)
}

// Finder finds the problems in one sample after another. The zero value is ready, for one goroutine.
type Finder struct {
	losses               map[string]losses // of the queues that have lost messages lately
	redeliveries         redeliveries
	consumers, schedules probe
}

// Find returns the problems of the cluster and its queues, for Rank. Call Note for each queue before.
// It sets Stuck, Looping, Stalled, Paced and PublishersWait in the queues of the sample.
func (f *Finder) Find(ctx context.Context, conn *client.Conn, s *Sample) []Finding {
	f.forget(s)
	for i := range s.Queues {
		s.Queues[i].NoteHeld(&s.Cluster.ClusterInfo)
	}
	f.redeliveries = f.redeliveries.next(s)
	consumers := markStuck(s, f.consumers.run(func() []Finding { return ofConsumers(ctx, conn, s) }))
	all := slices.Concat(OfCluster(s.Cluster), missingFindings(s.Missing), consumers, unaskedDrops(s), unroutableMessages(s),
		f.schedules.run(func() []Finding { return failingSchedules(ctx, conn, s) }),
		requeueLoops(ctx, conn, s, f.redeliveries), standstills(ctx, conn, s), unforwardedLetters(ctx, conn, s))
	asked, read := 0, 0
	for _, q := range s.Queues {
		if q.Letters() > 0 {
			dead := deadLetters(q, s)
			source := strings.TrimSuffix(q.Name, api.DeadLetterSuffix)
			if l := f.losses[source]; l.dead.count > 0 && q.IsDeadLetters() {
				ago := s.At.Sub(l.dead.last)
				dead.Aside = words.Last(ago)
				if asked < askMax && s.MayLook(q.Name) {
					asked++
					if read < newestMax && !s.At.Before(l.newest.due) {
						read += l.newest.search(ctx, conn, q.Name, s.At, ago)
						f.losses[source] = l
					}
					dead.Detail = l.newest.text
				}
			}
			all = append(all, dead)
		}
		if lost := f.losses[q.Name]; !q.IsDeadLetters() {
			all = append(all, slices.Concat(lostMessages(q, s, lost), recentDeaths(q, s, lost.dead), slowness(q, s))...)
		}
		all = append(all, limits(q)...)
	}
	return all
}

// probe remembers the result of a search through a list that can be long, so that the search takes a
// small part of the time.
type probe struct {
	due   time.Time
	found []Finding
}

func (p *probe) run(search func() []Finding) []Finding {
	if began := time.Now(); !began.Before(p.due) {
		p.found = search()
		p.due = began.Add(min(probeRest*time.Since(began), time.Minute))
	}
	return p.found
}

// about returns a finding about a queue.
func about(q status.Queue, harm Harm, k kind, messages uint64) Finding {
	return Finding{Harm: harm, Key: k.id + " " + q.Name, Link: queuePage(q.Name), kind: k, queue: q.Name, subject: q.Title(), messages: messages}
}
