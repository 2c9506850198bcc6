package sqs

import (
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
)

// queue is a queue as SQS sees it. One from the cache is shared, and must not be changed.
type queue struct {
	client.QueueInfo
	// stored has the attributes that are kept in labels, by their SQS names. Its values are valid.
	stored map[string]string

	copyTo, moveTo string // see forward.go
}

// newQueue returns a queue with the settings that make FerryMQ behave like SQS.
func newQueue(name string) *queue {
	return &queue{QueueInfo: client.QueueInfo{Name: name, Settings: sqsqueue.Settings(name)}, stored: map[string]string{}}
}

// readQueue asks the cluster for a queue, which needs any one right on it. A user with manage can write
// any label, so a label that its attribute cannot have counts as missing.
func (c *call) readQueue(name string) (*queue, error) {
	info, err := c.conn.Queue(c.context(), name)
	if err != nil {
		return nil, err
	}
	labels, err := c.conn.QueueLabels(c.context(), name)
	if err != nil {
		return nil, err
	}
	q := &queue{QueueInfo: info, stored: map[string]string{}, copyTo: labels[sqsqueue.CopyToLabel], moveTo: labels[sqsqueue.MoveToLabel]}
	for _, a := range queueAttributes {
		if label, ok := labels[sqsqueue.AttributeLabel+a.name]; ok && a.values != nil {
			if value, err := a.values(label); err == nil {
				q.stored[a.name] = value
			}
		}
	}
	if !c.EncryptedDisks { // the label may come from a backup or an export of another cluster
		delete(q.stored, attrEncrypted)
	}
	return q, nil
}

func (q *queue) clone() *queue {
	next := *q
	next.stored = maps.Clone(q.stored)
	return &next
}

// labelsSince returns the labels that differ from those of an earlier state.
func (q *queue) labelsSince(old *queue) map[string]string {
	labels := map[string]string{}
	for name, value := range q.stored {
		if value != old.stored[name] {
			labels[sqsqueue.AttributeLabel+name] = value
		}
	}
	return labels
}

// labelsRemovedSince returns the names of the labels that only an earlier state has.
func (q *queue) labelsRemovedSince(old *queue) (labels []string) {
	for name := range old.stored {
		if q.stored[name] == "" {
			labels = append(labels, sqsqueue.AttributeLabel+name)
		}
	}
	return labels
}

func isFIFO(name string) bool { return strings.HasSuffix(name, sqsqueue.FIFOSuffix) }

func (q *queue) fifo() bool { return isFIFO(q.Name) }

func (q *queue) number(attribute string, fallback int) int {
	if n, err := strconv.Atoi(q.stored[attribute]); err == nil {
		return n
	}
	return fallback
}

func (q *queue) delaySeconds() int { return q.number(attrDelay, 0) }
func (q *queue) waitSeconds() int  { return q.number(attrWait, 0) }
func (q *queue) maxBytes() int     { return q.number(attrMaxBytes, sqsqueue.MaxMessageBytes) }

func (q *queue) dedupByContent() bool { return q.stored[attrByContent] == "true" }
func (q *queue) dedupByGroup() bool   { return q.stored[attrScope] == scopeGroup }

// visibleAtOnce reports whether the visibility timeout is 0. The lease of a queue cannot be, so it is then
// the shortest one, and a label has the 0. A lease that an operator has set since then counts more.
func (q *queue) visibleAtOnce() bool {
	return q.stored[attrVisibility] == "0" && q.Settings.Lease == client.MinLease
}

func (q *queue) visibilitySeconds() int {
	if q.visibleAtOnce() {
		return 0
	}
	return wholeSeconds(q.Settings.Lease)
}

// retentionSeconds returns SQS's default for a queue whose messages never expire.
func (q *queue) retentionSeconds() int {
	if q.Settings.TTL == 0 {
		return defaultRetentionSeconds
	}
	return wholeSeconds(max(q.Settings.TTL, time.Duration(q.Rules.MinAgeMs)*time.Millisecond))
}

func seconds(n int) time.Duration { return time.Duration(n) * time.Second }

func wholeSeconds(d time.Duration) int { return int((d + time.Second - 1) / time.Second) }
