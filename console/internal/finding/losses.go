package finding

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// For so long after the last rise of its counter, a loss is a finding.
	lossShown   = time.Hour
	missedShown = 24 * time.Hour // nothing else shows that a subscription lacks messages

	newestMax    = 1000        // dead letters among which the newest is searched; a sample then reads no further queue
	newestWithin = time.Minute // before the sample that has counted it
	newestRest   = time.Minute // of a queue after a search through newestMax, and less after a shorter one
)

// rise is the growth of a counter since it last stood still for long.
type rise struct {
	count uint64
	last  time.Time
}

func (r *rise) add(now, before uint64, at time.Time, shown time.Duration) {
	if at.Sub(r.last) > shown {
		*r = rise{}
	}
	if now > before { // a counter can be smaller after a restart of the node
		r.count, r.last = r.count+now-before, at
	}
}

type losses struct {
	dead, overflowed, missed rise
	newest                   newestLetter
}

// newestLetter describes the last dead letter of a queue. A search makes 3 KB of garbage for each letter that it reads.
type newestLetter struct {
	text string
	due  time.Time // of the next search
}

// Note records what a queue has lost since the last sample. before is nil if that did not have the
// queue although it may have existed.
func (f *Finder) Note(q, before *client.QueueInfo, at time.Time) {
	l := f.losses[q.Name]
	if before == nil {
		before = &client.QueueInfo{Dead: q.Dead, Overflowed: q.Overflowed}
	} else if before.Incarnation != q.Incarnation {
		l, before = losses{}, &client.QueueInfo{}
	}
	l.dead.add(q.Dead, before.Dead, at, lossShown)
	l.overflowed.add(q.Overflowed, before.Overflowed, at, lossShown)
	l.missed.add(q.Missed, before.Missed, at, missedShown)
	if l.dead.count == 0 {
		l.newest = newestLetter{}
	}
	switch {
	case l == losses{}:
		delete(f.losses, q.Name)
	case f.losses == nil:
		f.losses = map[string]losses{q.Name: l}
	default:
		f.losses[q.Name] = l
	}
}

// forget drops the losses of deleted queues.
func (f *Finder) forget(s *Sample) {
	maps.DeleteFunc(f.losses, func(name string, _ losses) bool {
		_, exists := s.queue(name)
		return !exists && len(s.Missing) == 0
	})
}

var (
	stopped    = kind{"stopped", "subscriptions are stopped, and miss all new messages"}
	missed     = kind{"missed", "subscriptions have missed messages"}
	overflowed = kind{"overflowed", "full queues have pushed messages out"}
	dead       = kind{"dead", "queues have dead letters"}
	died       = kind{"died", "queues have had dead letters recently"}
)

// lostMessages returns the findings about messages that a queue did not get, or did not keep.
func lostMessages(q status.Queue, s *Sample, l losses) (all []Finding) {
	name, show := q.Title(), remedy.Ferry("queue show", q.Name)
	if q.Stopped {
		f := about(q, Lost, stopped, q.Missed)
		f.Title = "The subscription " + name + " is stopped, and misses all new messages"
		f.Detail = fmt.Sprintf("Its owner %s lacks a right on the topic %s: consume, or manage for a required subscription.", words.Quote(q.Owner), words.Quote(q.Topic))
		f.Remedy, f.Command = "Give the right back, or subscribe again as a user who has it.", show
		all = append(all, f)
	} else if l.missed.count > 0 {
		f := about(q, Lost, missed, q.Missed)
		f.Title, f.Aside = "The subscription "+name+" has missed "+words.Plural(q.Missed, "message"), "of "+words.Quote(q.Topic)
		f.Detail = "It could not take them when they were published, usually because it was full. They do not come later."
		f.Remedy, f.Command = "Start more consumers, or raise its limits. A required subscription misses nothing: its topic refuses publishes instead.", remedy.Ferry("explain", q.Name)
		all = append(all, f)
	}
	if r := l.overflowed; r.count > 0 {
		f := about(q, Lost, overflowed, r.count)
		f.Title, f.Aside = name+" was full, and has pushed out "+words.Plural(r.count, "message"), words.Last(s.At.Sub(r.last))
		f.Detail, f.Command = "None of its limits drops messages now.", show
		if dropping := slices.DeleteFunc(q.Limits(), func(l api.QueueLimit) bool { return l.Overflow == api.OverflowReject }); len(dropping) > 0 {
			f.adviseOn(q, api.Fullest(dropping))
		}
		all = append(all, f)
	}
	return all
}

// deadLetters returns the finding about the dead letters that wait in a queue. Only these findings count
// letters, so that their sum is the total of the overview.
func deadLetters(q status.Queue, s *Sample) Finding {
	f, command := about(q, Dead, dead, q.Letters()), remedy.Ferry("dlq redrive", q.Name)
	if q.IsDeadLetters() {
		name := strings.TrimSuffix(q.Name, api.DeadLetterSuffix)
		f.subject = s.title(name)
		if source, seen := s.queue(name); seen {
			command = command.On(source.RedriveName())
		}
	} else {
		f.Aside, command = "of other queues", command.Flag("--forwarded")
	}
	f.Title, f.Link = f.subject+" has "+words.Plural(f.messages, "dead letter"), "dead/"+words.Path(q.Name)
	f.Remedy, f.Command = "Look at their errors, and redrive them when the cause is gone.", command.Flag("--all").Flag("--dry-run")
	return f
}

// recentDeaths returns the finding about a queue that does not keep its new dead letters. A program may have
// consumed them, so that no other finding shows them.
func recentDeaths(q status.Queue, s *Sample, r rise) []Finding {
	if r.count == 0 || q.IsDelayQueue() {
		return nil
	}
	f := about(q, Notice, died, 0)
	f.badge = words.Count(r.count) + " died"
	f.Title, f.Aside = "Messages of "+q.Title()+" have died", words.Count(r.count)+" recently, "+words.Last(s.At.Sub(r.last))
	f.Command = remedy.Ferry("dlq list", q.Name)
	switch letters, seen := s.queue(q.DeadLetter); {
	case q.DeadLetterTarget != "":
		f.Detail = "They go to " + s.title(q.DeadLetterTarget) + "."
	case !q.KeepsLetters():
		f.Detail = "They go to " + visible.Lines(q.Rules.DeadLetterRoute.Text()) + "."
	case q.Rules.DropDeadLetters && !q.Rules.KeepRejected && (!seen || letters.Backlog() == 0):
		f.Harm, f.Detail, f.Command = Dead, "The queue keeps only those that reached its failure limit.", remedy.Ferry("queue show", q.Name)
	case seen:
		return nil
	}
	return []Finding{f}
}

// search finds the last message of a dead-letter queue, which was counted so long ago. It returns how many it has read.
func (n *newestLetter) search(ctx context.Context, conn *client.Conn, queue string, now time.Time, ago time.Duration) (seen int) {
	var last client.BrowsedMessage
	for m, err := range conn.Browse(ctx, queue, client.Filter{YoungerThan: (ago + newestWithin).Round(time.Second)}, client.Stale()) {
		if seen++; err != nil || seen > newestMax {
			break
		}
		if m.Death != nil && (last.Death == nil || m.Death.At.After(last.Death.At)) {
			last = m
		}
	}
	*n = newestLetter{due: now.Add(newestRest * time.Duration(seen) / newestMax)}
	if last.Death != nil {
		n.text = fmt.Sprintf("The last one is %v: “%s”", last.ID, cmp.Or(visible.Lines(last.Death.Error), last.Death.Reason))
	}
	return seen
}
