package basic

import (
	"slices"
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/record"
)

// In a unique queue, a message keeps its deduplication ID until the cluster has its settle. A worker's own publish
// with that ID must not be dropped as a duplicate of the job that it is ending:
//
//   - After the settle, the publish waits for the settle's answer, unless the job cannot make it a duplicate.
//   - Before the settle, the publish names the job in Route.RetryOf. So it does if the settle waits for a commit, or
//     is an automatic ack, which may wait for the client to read.

// job is a message with a deduplication ID, from its delivery until its settle is answered.
type job struct {
	queue    string
	consumer *consumer // nil for a get
	tag      uint64
	id       client.MessageID
	dedupID  string
	settling bool // the client has settled it; only the channel's calls use it
}

// jobTable has the jobs of a channel.
type jobTable struct {
	mu   sync.Mutex
	byID map[string][]*job // the latest of each queue, because a unique queue leases only one
}

// add notes a message before it is sent. It returns nil for a message without a deduplication ID.
func (t *jobTable) add(u *unacked, id client.MessageID, dedupID string) *job {
	if dedupID == "" {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byID == nil {
		t.byID = map[string][]*job{}
	}
	j := &job{queue: u.from.native, consumer: u.consumer, tag: u.tag, id: id, dedupID: dedupID}
	others := slices.DeleteFunc(t.byID[dedupID], func(old *job) bool { return old.queue == j.queue })
	t.byID[dedupID] = append(others, j)
	return j
}

// remove forgets a job, which may be nil.
func (t *jobTable) remove(j *job) {
	if j == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if others := slices.DeleteFunc(t.byID[j.dedupID], func(old *job) bool { return old == j }); len(others) > 0 {
		t.byID[j.dedupID] = others
	} else {
		delete(t.byID, j.dedupID)
	}
}

// removeBefore returns the callback of a settle that forgets its job, which may be nil, and then calls done.
func (t *jobTable) removeBefore(done func(error), j *job) func(error) {
	if j == nil {
		return done
	}
	return func(err error) {
		t.remove(j)
		done(err)
	}
}

// find returns the jobs with an ID that the client has not settled, and those that it has.
func (t *jobTable) find(dedupID string) (running record.RetryMarks, settling []*job) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, j := range t.byID[dedupID] {
		if j.settling {
			settling = append(settling, j)
		} else {
			running = running.Append(j.queue, j.id.Index, j.id.Position)
		}
	}
	return running, settling
}

// uniqueness is what a consumer has read about its queue. A queue becomes unique only while it is empty, so one
// read holds for all messages that were delivered before it.
type uniqueness struct {
	readAtTag uint64 // the channel's latest tag before the read
	possible  bool   // the queue was unique or could not be read; it is not read again
}

// mayAbsorb reports whether a publish with the ID of a job could be dropped as its duplicate. A pipeline that only
// passes its IDs on must not wait for each ack.
func (c *Channel) mayAbsorb(j *job, route *client.Route) bool {
	if route.Exchange == "" && !slices.Contains(route.Keys, j.queue) {
		return false
	}
	if j.consumer == nil {
		return true
	}
	u := &j.consumer.uniqueness
	if !u.possible && j.tag > u.readAtTag {
		u.readAtTag = c.deliverer.latestTag()
		q, err := c.link.Client.Queue(c.link.Context, j.queue)
		u.possible = err != nil || q.Rules.Unique
	}
	return u.possible
}

// markSettling notes that the client has settled messages.
func markSettling(list []unacked) {
	for i := range list {
		if j := list[i].job; j != nil {
			j.settling = true
		}
	}
}
