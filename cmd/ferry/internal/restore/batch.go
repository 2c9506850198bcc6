package restore

import (
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// batch has the next messages of one queue.
type batch struct {
	of       *Queue
	messages []client.Message
	sizes    []uint64 // of the headers and body of each message
	requests uint64   // left out
	outdated uint64   // left out, because the queue has a newer unique job
	refused  uint64
	next     position
}

// read returns the messages after a position, of one queue.
func (r *run) read(at position, most int) (*batch, error) {
	for _, q := range r.queues {
		if q.InBackup.Name < at.queue {
			continue
		}
		c := &batch{of: q, next: position{queue: q.InBackup.Name}}
		if q.InBackup.Name == at.queue {
			c.next.sequence = at.sequence
		}
		if err := r.fill(c, most); err != nil {
			return nil, fmt.Errorf("%s: queue %s: %w", r.o.File, q.InBackup.Name, err)
		}
		if len(c.messages) > 0 || c.requests+c.outdated > 0 {
			return c, nil
		}
	}
	return &batch{next: position{done: true}}, nil
}

// fill reads messages until the transaction is full or the queue ends.
func (r *run) fill(c *batch, most int) error {
	size := 0
	for more := true; more; {
		page, _ := c.of.InBackup.state.Browse(c.next.queue, fsm.BrowseQuery{After: c.next.sequence, Limit: most - len(c.messages)})
		for i := range page.Messages {
			b := &page.Messages[i]
			if size += int(b.Bytes); size > api.MaxMessageBytes && len(c.messages) > 0 {
				return nil
			}
			record, err := b.Body.Load()
			if err != nil {
				return err
			}
			m, deadline, err := client.MessageOf(record)
			if err != nil {
				return fmt.Errorf("message %v: %w", b.ID, err)
			}
			c.next.sequence = b.Place
			if !deadline.IsZero() {
				c.requests++
				continue
			}
			if c.of.jobs[m.DedupID] {
				c.outdated++
				continue
			}
			r.setTimes(&m, &b.MessageInfo)
			c.messages, c.sizes = append(c.messages, m), append(c.sizes, uint64(b.Bytes))
		}
		c.next.sequence = max(c.next.sequence, page.Next)
		more = page.More && len(c.messages) < most && c.requests+c.outdated < batchMax
	}
	return nil
}

// setTimes sets the delay and TTL that were left when the backup was made.
func (r *Restore) setTimes(m *client.Message, b *fsm.MessageInfo) {
	from := r.o.Backup.CreatedMs
	delayed := m.Delay > 0
	m.Delay, m.DeliverAt, m.TTL = 0, time.Time{}, 0
	if b.State == api.MessageScheduled {
		from = max(from, b.ReadyMillis) // the TTL begins when the message is ready
		if delayed {
			m.Delay = time.Duration(from-r.o.Backup.CreatedMs) * time.Millisecond
		} else {
			m.DeliverAt = time.UnixMilli(b.ReadyMillis)
		}
	}
	if b.ExpiresMillis != 0 && b.Death == nil { // a dead letter expires only in its dead-letter queue
		m.TTL = min(time.Duration(max(1, b.ExpiresMillis-from))*time.Millisecond, client.MaxTTL)
	}
}
