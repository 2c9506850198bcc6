package definitions_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

// site is a cluster of one node.
type site struct {
	*testing.T
	conn *client.Conn
}

func newSite(t *testing.T, flags ...string) site { return site{t, doortest.Start(t, flags...).Conn} }

var (
	plainly = definitions.Options{}
	dryRun  = definitions.Options{DryRun: true}
	prune   = definitions.Options{Prune: true}
	force   = definitions.Options{Prune: true, Force: true}
)

func (s site) try(o definitions.Options, file string) (definitions.Result, error) {
	s.Helper()
	d, err := definitions.Read("stdin", []byte(file))
	require.NoError(s, err)
	return definitions.Apply(s.Context(), s.conn, d, o)
}

// apply applies a file, which may come in parts, and returns its changes.
func (s site) apply(o definitions.Options, file ...string) []string {
	s.Helper()
	result, err := s.try(o, strings.Join(file, ""))
	require.NoError(s, err)
	return changesOf(result)
}

func changesOf(r definitions.Result) (lines []string) {
	for _, c := range r.Changes {
		lines = append(lines, fmt.Sprintf("%s %s %s: %s", c.Action, c.Kind, c.Name, c.Outcome))
	}
	return lines
}

// notes returns the notes of a dry run for a file that differs from the cluster.
func (s site) notes(file string) string {
	s.Helper()
	result, err := s.try(dryRun, file)
	require.NoError(s, err)
	require.NotEmpty(s, result.Changes)
	assert.NotContains(s, fmt.Sprint(result), "0s", "durations are written as in a file")
	return strings.Join(result.Notes, "\n")
}

// refuses checks that a valid file is refused with these mistakes, and changes nothing.
func (s site) refuses(o definitions.Options, file string, mistakes ...string) {
	s.Helper()
	before := s.export()
	_, err := s.try(o, file)
	var e *definitions.Error
	require.ErrorAs(s, err, &e)
	assert.NotErrorIs(s, err, client.ErrInvalid)
	for _, m := range mistakes {
		assert.ErrorContains(s, err, m)
	}
	assert.Len(s, e.Mistakes, len(mistakes))
	assert.Equal(s, before, s.export())
}

func (s site) export() string {
	s.Helper()
	d, err := definitions.Export(s.Context(), s.conn, definitions.ExportOptions{})
	require.NoError(s, err)
	var out strings.Builder
	require.NoError(s, definitions.Write(&out, d))
	return out.String()
}

func (s site) publish(queue string, bodies ...string) {
	s.Helper()
	for _, body := range bodies {
		s.must(errorOf(s.conn.Publish(s.Context(), queue, client.Message{Body: []byte(body)})))
	}
}

// reject gives a queue a dead letter.
func (s site) reject(queue string) {
	s.Helper()
	s.publish(queue, "dead")
	taken, err := s.conn.Take(s.Context(), queue, client.TakeOptions{})
	require.NoError(s, err)
	s.must(errorOf(s.conn.Settle(s.Context(), taken[0].Handle.Reject("no"))))
}

func (s site) must(errs ...error) {
	s.Helper()
	require.NoError(s, errors.Join(errs...))
}

func errorOf[T any](_ T, err error) error { return err }

func TestThePlanIsCheckedBeforeAnythingChanges(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.apply(plainly, `
shards: [{name: far}]
queues: [{name: full}, {name: tax.eu}, {name: far.q}]
topics: [{name: t}]
subscriptions: [{name: sub, topic: t}]
exchanges: [{name: x}]`)
	s.publish("full", "hello")
	s.refuses(plainly, `queues:
- name: new
- {name: full, fair: true}
- {name: tax.eu, durability: memory}
- {name: t}
- {name: far.fast, dead-letter-to: new}
subscriptions:
- {name: sub, topic: t, filter: a.b}
- {name: lost, topic: none}
exchanges:
- {name: x, type: topic}
bindings:
- {source: y, destination: new}
- {source: x, destination: far.q}
schedules:
- {name: s, to: nowhere, every: 1m}
shards:
- {name: tax}
- {name: far, durability: memory}`,
		"stdin:3: queue full: fair: it can be changed only while the queue is empty",
		"stdin:4: queue tax.eu: durability: it cannot be changed from disk to memory",
		"stdin:5: queue t: a topic has this name",
		"stdin:6: queue far.fast: dead-letter-to: far.fast is in shard far and new in shard main",
		"stdin:8: subscription sub: filter: it cannot be changed",
		"stdin:9: subscription lost: topic: the topic none is neither in the file nor in the cluster",
		"stdin:11: exchange x: type: it cannot be changed from direct to topic",
		"stdin:13: binding y to new: source: the exchange y is neither",
		"stdin:14: binding x to far.q: destination: x is in shard main and far.q in shard far",
		"stdin:16: schedule s to nowhere: to: the queue or topic nowhere is neither",
		"stdin:18: shard tax: queue tax.eu would move from shard main to tax",
		"stdin:19: shard far: durability: it cannot be changed from disk to memory")
	s.refuses(force, "queues: [{name: far.q}]\nsubscriptions: [{name: sub, topic: t}]",
		"stdin: shard far: it is not in the file, but far.q is in it", "stdin:2: subscription sub: topic: the topic t is not in the file, and prune")
}

func TestPruneSparesMessagesAndTemporaryQueues(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	ctx, c := t.Context(), s.conn
	const kept = "topics:\n  - name: t\n\nexchanges:\n  - name: x\n    type: direct\n\n"
	s.apply(plainly, kept, "queues: [{name: leased}, {name: delayed}, {name: dead}, {name: empty}]")
	s.must(errorOf(c.Publish(ctx, "delayed", client.Message{Delay: time.Hour})))
	for _, queue := range []string{"leased", "dead"} {
		s.publish(queue, "hello")
		taken, err := c.Take(ctx, queue, client.TakeOptions{Lease: time.Hour})
		require.NoError(t, err)
		if queue == "dead" {
			s.must(errorOf(c.Settle(ctx, taken[0].Handle.Reject("no"))))
		}
	}
	temporary := map[string]client.QueueOptions{"owned": {Owned: true}, "amq.gen-1": {},
		"pidbox": {AutoDelete: true, Labels: map[string]string{"amqp.declaration": `{"durable":false}`}}}
	for name, o := range temporary {
		s.must(errorOf(c.CreateQueueWithOptions(ctx, name, client.QueueSettings{}, o)), c.Bind(ctx, client.Binding{Source: "x", Destination: name}))
	}
	s.must(c.Subscribe(ctx, client.Subscription{Topic: "t", Queue: "watch", Session: true}))

	assert.Empty(t, s.apply(plainly, kept))
	s.refuses(prune, kept, "queue leased: it is not in the file, and has 1 message and 0 dead letters",
		"queue delayed: it is not in the file, and has 1 message", "queue dead: it is not in the file, and has 0 messages and 1 dead letter")
	s.refuses(force, "queues: [{name: owned}]", "topic t: it is not in the file, but keeps 1 subscription",
		"exchange x: it is not in the file, but keeps 3 bindings", "stdin:1: queue owned: a temporary queue has this name")
	assert.Equal(t, []string{"delete queue dead: done", "delete queue delayed: done", "delete queue empty: done", "delete queue leased: done"},
		s.apply(force, kept))
	assert.Equal(t, kept, s.export()+"\n")
	for b, err := range c.Bindings(ctx, client.BindingFilter{}) {
		require.NoError(t, err)
		delete(temporary, b.Destination)
	}
	assert.Empty(t, temporary, "these have lost their bindings")
	s.must(errorOf(c.Queue(ctx, "watch")))

	t.Run("an exchange that goes with its last binding comes back", func(t *testing.T) {
		const file = "prefix: e.\nqueues: [{name: e.q}]\nexchanges: [{name: e.x, auto-delete: true}]\n"
		s.apply(plainly, file, "bindings: [{source: e.x, destination: e.q}]")
		s.apply(prune, file)
		assert.Empty(t, s.apply(definitions.Options{Prune: true, DryRun: true}, file))
	})
}

func TestApplyWarnsOfUpdatesThatDeleteMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.apply(plainly, "queues: [{name: q, dlq-ttl: 7d}, {name: empty}, {name: held, dlq-ttl: 1h, dead-letter-to: gone}, {name: two}]")
	s.reject("q")
	s.reject("held")
	s.publish("two", "first", "second")
	const drops, above = "name: two, drop-dead-letters: true, ", "it has 2 messages, and the oldest ones above the limit "
	for keys, warning := range map[string]string{
		"name: q, dlq-ttl: 1h":                              "stdin:1: queue q: dlq-ttl: it has 1 dead letter, and those older than 1h are deleted permanently at once",
		"name: held, dlq-ttl: 1h":                           "queue held: dlq-ttl: it has 1 dead letter, and those older than 1h are deleted",
		"name: q, expires-after: 1d":                        "stdin:1: queue q: expires-after: it has 0 messages and 1 dead letter, which are lost",
		"name: q, auto-delete: true":                        "stdin:1: queue q: auto-delete: it has 0 messages and 1 dead letter, which are lost",
		"name: q, dead-letter-exchange: amq.direct":         "dead-letter-exchange: it has 1 dead letter, and the exchange permanently deletes those",
		"name: empty, dead-letter-exchange: typo":           "the exchange typo is neither in the file nor in the cluster; dead letters are deleted",
		drops + "max-ready: 1":                              "max-ready: " + above + "are deleted permanently",
		drops + "max-ready-bytes: 6":                        "max-ready-bytes: " + above + "are deleted permanently",
		drops + "max-messages: 1, overflow: drop-oldest":    "max-messages: " + above + "are deleted permanently",
		drops + "max-bytes: 6, overflow: drop-oldest":       "max-bytes: " + above + "are deleted permanently",
		`name: two, max-ready: 1, dead-letter-exchange: ""`: above + "become dead letters, and the exchange permanently deletes those",
		drops + "max-ready: 2":                              "",
		drops + "max-ready: 1, refuse-when-full: true":      "",
		drops + "max-ready: 1, dead-letter-to: empty":       "",
		drops + "max-messages: 1":                           "",
		"name: two, max-ready: 1":                           "",
		"name: q, dlq-ttl: 1h, dead-letter-to: empty":       "",
		"name: q, dlq-ttl: 8d":                              "",
		"name: q":                                           "",
		"name: empty, dlq-ttl: 1h":                          "",
		"name: empty, expires-after: 1d":                    "",
	} {
		out := s.notes("queues: [{" + keys + "}]")
		assert.Contains(t, out, warning)
		assert.Equal(t, warning != "", out != "", "%s:\n%s", keys, out)
	}
	s.apply(plainly, "queues: [{name: two, min-age: 14d}]")
	assert.Contains(t, s.notes("queues: [{name: two}]"), "min-age: it has 2 messages, which can then expire")
}

func TestAnUpdateOfOverflowAloneIsNoDriftFromAFileThatSaysTheSame(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.apply(plainly, "queues: [{name: q, refuse-when-full: true}]") // as --overflow reject leaves it
	assert.Empty(t, s.apply(plainly, "queues: [{name: q, overflow: reject}]"))
	assert.NotEmpty(t, s.apply(plainly, "queues: [{name: q, overflow: reject, max-ready: 5}]"))
}

func TestDeadLettersGoToANewExchangeOnlyWhenItHasItsBindings(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.apply(plainly, "queues: [{name: q}]")
	s.reject("q")
	out := s.apply(plainly, `
queues: [{name: q, dead-letter-exchange: x}, {name: kept}]
exchanges: [{name: x, type: fanout}]
bindings: [{source: x, destination: kept}]`)
	assert.Contains(t, strings.Join(out, "\n"), "create binding x to kept: done\nupdate queue q: done")
	require.Eventually(t, func() bool {
		kept, err := s.conn.Queue(t.Context(), "kept")
		return err == nil && kept.Ready == 1
	}, time.Minute, 20*time.Millisecond, "the dead letter is lost")
}

func TestPruneKeepsAMessageThatArrivesAfterThePlan(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.apply(plainly, "queues: [{name: old}]\ntopics: [{name: t}]")
	ctx := &lateContext{Context: t.Context(), due: func() bool {
		return errorOf(s.conn.Queue(t.Context(), "new")) == nil && errorOf(s.conn.Publish(t.Context(), "old", client.Message{})) == nil
	}}
	result, err := definitions.Apply(ctx, s.conn, &definitions.Document{Queues: []definitions.Queue{{Name: "new"}}}, definitions.Options{Prune: true})
	require.ErrorIs(t, err, client.ErrInUse)
	require.Equal(t, []string{"create queue new: done", "delete queue old: failed", "delete topic t: planned"}, changesOf(result))
	assert.Regexp(t, "has messages$", result.Changes[1].Error)
}

func TestTemporaryQueuesThatComeDuringARunAreLeftAlone(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const file = "exchanges:\n  - name: x\n    type: direct\n"
	s.apply(plainly, file)
	c, made := s.conn, 0
	busy := func() context.Context {
		last := made + 100
		return &lateContext{Context: t.Context(), due: func() bool {
			made++
			name := fmt.Sprintf("reply%d", made)
			assert.NoError(t, errors.Join(errorOf(c.CreateQueueWithOptions(t.Context(), name, client.QueueSettings{}, client.QueueOptions{Owned: true})),
				c.Bind(t.Context(), client.Binding{Source: "x", Destination: name}),
				errorOf(c.Schedules().Create(t.Context(), client.Schedule{Target: name, Name: "s", Every: time.Hour}))))
			return made == last
		}}
	}
	d, err := definitions.Export(busy(), c, definitions.ExportOptions{})
	require.NoError(t, err)
	assert.Empty(t, d.Bindings)
	assert.Empty(t, d.Schedules)
	result, err := definitions.Apply(busy(), c, &definitions.Document{Exchanges: d.Exchanges}, definitions.Options{Prune: true})
	require.NoError(t, err)
	assert.Empty(t, result.Changes)
}

// lateContext lets a test act between two steps of a call: it calls due before each, until that reports true.
type lateContext struct {
	context.Context
	mu  sync.Mutex
	due func() bool
}

func (c *lateContext) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.due != nil && c.due() {
		c.due = nil
	}
	return c.Context.Done()
}

func TestNamesMoveBetweenShardsInOneRun(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.apply(plainly, "shards: [{name: a, names: [x.>, y.>]}]\nqueues: [{name: b.old}]")
	const file = `shards:
  - name: a
    names: [z]
  - name: b
    names: [x.>]
  - name: main
    names: [b.old]

queues:
  - name: b.old
  - name: x.new
`
	s.apply(plainly, file)
	assert.Equal(t, file, s.export())
	q, err := s.conn.Queue(t.Context(), "x.new")
	require.NoError(t, err)
	assert.Equal(t, "b", q.Shard)
}

func TestThousandsOfQueues(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	s := newSite(t)
	var file strings.Builder
	file.WriteString("queues:\n")
	for i := range 2000 {
		fmt.Fprintf(&file, "  - name: q%04d\n    ttl: 7d\n", i)
	}
	start := time.Now()
	assert.Len(t, s.apply(plainly, file.String()), 2000)
	t.Logf("applied in %v", time.Since(start))
	assert.Equal(t, file.String(), s.export())
}

func TestApplyBringsBackADormantQueueWithItsBindings(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const file = `
queues: [{name: q, auto-delete: true}]
bindings: [{source: amq.fanout, destination: q}]`
	s.apply(plainly, file)
	s.must(errorOf(s.conn.Publish(t.Context(), "q", client.Message{Delay: time.Hour})))
	s.publish("q", "job")
	for d, err := range s.conn.Messages(t.Context(), "q") {
		s.must(err)
		s.must(d.Ack(t.Context()))
		break
	}
	require.Eventually(t, func() bool {
		q, err := s.conn.Queue(t.Context(), "q")
		return err == nil && q.Dormant
	}, time.Minute, 20*time.Millisecond)
	assert.Equal(t, []string{"create queue q: done", "create binding amq.fanout to q: done"}, s.apply(plainly, file))
	assert.Empty(t, s.apply(plainly, file))
}
