package restore

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A queue may confirm a publish by giving up another message: at a limit that drops, or if it replaces unique
// jobs. That message is newer than the backup, and would be lost for good. So the restore looks first.

// roomPoll is the pause between two looks at a full queue.
const roomPoll = 100 * time.Millisecond

// From machine version versionHeadersApart on, a limit of bodies leaves out so many bytes of a message's headers.
const versionHeadersApart, headersApartMax = 11, math.MaxUint16

// awaitRoom returns how many messages of a batch its queue takes without dropping any. If that is none, it
// pauses, and the error Is client.ErrBusy.
func (r *run) awaitRoom(ctx context.Context, c *batch) (fit int, _ error) {
	if len(c.messages) == 0 {
		return 0, nil
	}
	now, err := r.conn.Queue(ctx, c.of.Name)
	if err != nil {
		return 0, err
	}
	c.of.last, fit = now, len(c.messages)
	onlyBodies := r.headersApart && strings.Contains(now.AMQPDeclaration, vhost.ByteLimit)
	for _, l := range now.Limits() {
		if l.Overflow == api.OverflowReject { // the cluster refuses the transaction
			continue
		}
		if fit = min(fit, c.within(l, onlyBodies)); fit > 0 {
			continue
		}
		select {
		case <-time.After(roomPoll):
		case <-ctx.Done():
		}
		return 0, fmt.Errorf("%w: %s is at its limit of %s, where it would drop messages: consume some, or raise the limit, which `%s` shows. The queues after it wait too",
			client.ErrBusy, c.of.Name, l.MaxText(), remedy.Ferry("queue show", c.of.Name))
	}
	return fit, nil
}

// within returns how many messages of the batch fit into the rest of a limit. onlyBodies says that the limit of
// ready bytes counts no headers.
func (c *batch) within(l client.QueueLimit, onlyBodies bool) int {
	now := time.Now()
	for i := range c.messages {
		switch m := &c.messages[i]; {
		case l.CountsReady() && (m.Delay > 0 || m.DeliverAt.After(now)):
			continue
		case l.Name == api.LimitMessages, l.Name == api.LimitReady:
			l.Used++
		case l.Name == api.LimitReadyBytes && onlyBodies:
			l.Used += max(uint64(len(m.Body)), c.sizes[i]-min(c.sizes[i], headersApartMax))
		default:
			l.Used += c.sizes[i]
		}
		if l.Used > l.Max {
			return i
		}
	}
	return len(c.messages)
}

// readJobs notes the unique jobs that restored messages would replace.
func (r *Restore) readJobs(ctx context.Context, q *Queue) error {
	if !q.before.Rules.UniqueReplace || q.before.UniqueIDs == 0 || q.Messages == 0 {
		return nil
	}
	q.jobs = map[string]bool{}
	for m, err := range r.conn.BrowseMessages(ctx, q.Name, client.Filter{}) {
		if err != nil {
			return fmt.Errorf("read the unique jobs of %s, which must not be replaced: %w", q.Name, err)
		}
		if m.Message != nil && m.Message.DedupID != "" && m.State != client.Parked { // a parked job has given up its ID
			q.jobs[m.Message.DedupID] = true
		}
	}
	return nil
}
