package restore

import (
	"context"
	"errors"
	"fmt"
	"math/big"
	"slices"

	"github.com/ferrymq/ferrymq/client"
)

// A queue, topic or exchange that exists stays as it is, unless an interrupted restore has created it. To
// tell the two apart, a restore records what is missing before it creates anything.

// resource is a queue, topic or exchange.
type resource struct{ kind, name string }

const (
	kindQueue    = "queue"
	kindTopic    = "topic"
	kindExchange = "exchange"
)

type resources map[resource]bool

// take removes a resource, and reports whether it was there.
func (s resources) take(kind, name string) bool {
	had := s[resource{kind, name}]
	delete(s, resource{kind, name})
	return had
}

// journal records what a restore creates. Each set is a label of a progress queue, with one bit for each
// resource of all.
type journal struct {
	queue  progressQueue
	exists bool       // the cluster has that queue
	all    []resource // that the restore may create, in the same order at each repetition

	created    resources // the queues, which get their expiry at the very end
	incomplete resources // may still lack options, bindings or schedules

	published bool // all messages are handled, and the other progress queues may be gone
}

const publishedLabel = "published"

func (j *journal) sets() map[string]resources {
	return map[string]resources{"created": j.created, "incomplete": j.incomplete}
}

// readJournal returns the journal of an interrupted restore, or an empty one.
func (r *Restore) readJournal(ctx context.Context) (*journal, error) {
	l, err := r.conn.Shards(ctx)
	if err != nil {
		return nil, err
	}
	for i := range l.Shards {
		l.Shards[i].MemoryNames = nil // the restore changes them, and a repetition must find the same queue
	}
	onDisk := slices.IndexFunc(r.queues, func(q *Queue) bool { return !q.isInMemory() })
	j := &journal{queue: shardsOf(l).progressBeside(r.queues[max(onDisk, 0)].Name, r.id), created: resources{}, incomplete: resources{}}
	r.walk(func(x resource) bool {
		j.all = append(j.all, x)
		return true
	})
	labels, err := r.conn.QueueLabels(ctx, j.queue.name)
	if errors.Is(err, client.ErrNotFound) || isRefusal(err) {
		return j, nil
	}
	j.exists, j.published = true, labels[publishedLabel] != ""
	for label, set := range j.sets() {
		bits, ok := new(big.Int).SetString(labels[label], big.MaxBase)
		for i, x := range j.all {
			if ok && bits.Bit(i) == 1 {
				set[x] = true
			}
		}
	}
	return j, err
}

func (j *journal) write(ctx context.Context, conn *client.Conn) error {
	if err := j.queue.create(ctx, conn); err != nil {
		return err
	}
	j.exists = true
	labels := map[string]string{}
	if j.published {
		labels[publishedLabel] = "true"
	}
	for label, set := range j.sets() {
		var bits big.Int
		for i, x := range j.all {
			if set[x] {
				bits.SetBit(&bits, i, 1)
			}
		}
		labels[label] = bits.Text(big.MaxBase)
	}
	return conn.ChangeQueue(ctx, j.queue.name, client.QueueChange{OptionsChange: client.OptionsChange{SetLabels: labels}})
}

// walk visits the queues. If visit returns true, it goes on to the topics and exchanges from which the
// resource gets messages. It visits each resource once.
func (r *Restore) walk(visit func(resource) bool) {
	seen := resources{}
	enter := func(kind, name string) bool {
		x := resource{kind, name}
		isFirst := !seen[x]
		seen[x] = true
		return isFirst && visit(x)
	}
	for _, q := range r.queues {
		if !enter(kindQueue, q.Name) || q.isCopy() {
			continue
		}
		if q.InBackup.Topic != "" {
			enter(kindTopic, q.InBackup.Topic)
		}
		binder{saved: q.InBackup.state.Exchanges()}.walkSources(q.Name, false, func(name string) bool { return enter(kindExchange, name) })
	}
}

// findMissing adds the resources that the cluster lacks to the journal, and compares the queues that it has.
func (r *Restore) findMissing(ctx context.Context) (failed error) {
	j := r.journal
	for _, q := range r.queues {
		x := resource{kindQueue, q.Name}
		now, err := r.conn.Queue(ctx, q.Name)
		switch {
		case errors.Is(err, client.ErrNotFound):
			j.created[x], j.incomplete[x] = true, true
		case err != nil:
			return err
		case !j.created[x]:
			q.OtherSettings = now.Settings != q.settings() || now.Topic != q.InBackup.Topic || now.Filter != q.InBackup.Filter ||
				now.DeadLetterTarget != q.InBackup.DeadLetterTarget || now.Rules != q.InBackup.Rules.OrNone()
		}
		q.Created, q.before, q.last = j.created[x], now, now
		if err := r.readJobs(ctx, q); err != nil {
			return err
		}
	}
	r.walk(func(x resource) bool {
		var err error
		switch {
		case failed != nil:
		case x.kind == kindTopic:
			_, err = r.conn.Topic(ctx, x.name)
		case x.kind == kindExchange:
			_, err = r.conn.Exchange(ctx, x.name)
		}
		if errors.Is(err, client.ErrNotFound) {
			j.incomplete[x] = true
		} else if err != nil && !isRefusal(err) {
			failed = fmt.Errorf("%s %s: %w", x.kind, x.name, err)
		}
		return j.incomplete[x]
	})
	return failed
}
