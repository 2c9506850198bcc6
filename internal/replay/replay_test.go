package replay_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const patience = time.Minute

type rig struct {
	*testing.T
	*client.Conn
}

func (r rig) queue(name string, s client.QueueSettings) {
	r.Helper()
	_, err := r.CreateQueueIfMissing(r.Context(), name, s)
	require.NoError(r, err)
}

func (r rig) keep(source string, isExchange bool) {
	r.Helper()
	require.NoError(r, r.Keep(r.Context(), source, client.HistorySettings{Exchange: isExchange, For: time.Hour, MaxBytes: 32 << 20, MaxMemory: 1 << 20}))
}

// numbers returns the bodies of the messages from one number up to another.
func numbers(from, to int) (all []string) {
	for i := from; i < to; i++ {
		all = append(all, strconv.Itoa(i))
	}
	return all
}

func (r rig) publish(queue string, bodies ...string) {
	r.Helper()
	var all []client.Message
	for _, body := range bodies {
		all = append(all, client.Message{Body: []byte(body)})
	}
	results, err := r.PublishBatch(r.Context(), queue, all)
	require.NoError(r, err)
	for _, result := range results {
		require.NoError(r, result.Err)
	}
}

func (r rig) messages(queue string) (all []client.BrowsedMessage) {
	r.Helper()
	for m, err := range r.BrowseMessages(r.Context(), queue, client.Filter{}) {
		require.NoError(r, err)
		all = append(all, m)
	}
	return all
}

func (r rig) bodies(queue string) (all []string) {
	r.Helper()
	for _, m := range r.messages(queue) {
		all = append(all, string(m.Message.Body))
	}
	return all
}

func (r rig) purge(queue string) {
	r.Helper()
	_, err := r.PurgeQueue(r.Context(), queue)
	require.NoError(r, err)
}

func (r rig) replay(source string, o client.ReplayOptions) client.ReplayInfo {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()
	info, err := r.Replay(ctx, source, o)
	require.NoError(r, err)
	return info
}

// await returns the replay into a queue as soon as it meets a condition.
func (r rig) await(queue string, meets func(client.ReplayInfo) bool) client.ReplayInfo {
	r.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		q, err := r.Queue(r.Context(), queue)
		if err == nil && q.Replay != nil && meets(*q.Replay) {
			return *q.Replay
		}
		require.True(r, time.Now().Before(deadline), "%+v: %v", q.Replay, err)
	}
}

func hasState(s client.ReplayState) func(client.ReplayInfo) bool {
	return func(r client.ReplayInfo) bool { return r.State == s }
}

func TestAQueueGetsItsHistoryAsOftenAsOneLikes(t *testing.T) {
	t.Parallel()
	r := rig{t, doortest.Start(t).Conn}
	r.queue("jobs", client.QueueSettings{})
	r.keep("jobs", false)
	r.publish("jobs", numbers(0, 2500)...)
	r.purge("jobs")
	n, err := r.CountReplay(t.Context(), "jobs", client.ReplayOptions{})
	require.NoError(t, err)
	require.Equal(t, client.ReplayCount{Messages: 2500, Repeats: 2500}, n)
	for range 2 {
		info := r.replay("jobs", client.ReplayOptions{Since: client.Ago(time.Hour)})
		require.Equal(t, []any{uint64(2500), false}, []any{info.Published, info.Continued})
	}
	require.Equal(t, slices.Concat(numbers(0, 2500), numbers(0, 2500)), r.bodies("jobs"))

	var kept []client.KeptMessage
	for m, err := range r.ReadHistory(t.Context(), "jobs", client.ReplayOptions{}) {
		require.NoError(t, err)
		kept = append(kept, m)
	}
	require.Len(t, kept, 2500, "a replayed message is not kept again")
	again := r.messages("jobs")[7].Message
	require.Equal(t, kept[7].ID.String(), again.ReplayOf)
	_, err = r.Publish(t.Context(), "jobs", *again)
	require.NoError(t, err)
	require.Len(t, r.bodies("jobs.history"), 2501, "a worker's own publish is kept")

	r.purge("jobs")
	r.replay("jobs", client.ReplayOptions{Message: kept[42].ID})
	require.Equal(t, []string{"42"}, r.bodies("jobs"))
}

func TestANewSubscriberGetsEachMessageOfItsFilterOnce(t *testing.T) {
	t.Parallel()
	r := rig{t, doortest.Start(t).Conn}
	require.NoError(t, r.CreateTopic(t.Context(), "orders", client.TopicSettings{}))
	r.keep("orders", false)
	publish := func(subject, body string) {
		_, err := r.Publish(t.Context(), "orders", client.Message{Subject: subject, Body: []byte(body), TTL: time.Minute})
		require.NoError(t, err)
	}
	publish("eu.paid", "old")
	publish("us.paid", "other")
	require.NoError(t, r.Subscribe(t.Context(), client.Subscription{Topic: "orders", Queue: "eu", Filter: "eu.*"}))
	publish("eu.paid", "live")
	n, err := r.CountReplay(t.Context(), "orders", client.ReplayOptions{To: "eu"})
	require.NoError(t, err)
	require.Equal(t, client.ReplayCount{Messages: 2, Repeats: 1}, n)
	r.replay("orders", client.ReplayOptions{To: "eu", UntilSubscribed: true})
	require.Equal(t, []string{"live", "old"}, r.bodies("eu"))
	require.Zero(t, r.messages("eu")[1].ExpiresAt)

	r.queue("plain", client.QueueSettings{})
	_, err = r.Replay(t.Context(), "orders", client.ReplayOptions{To: "plain"})
	require.ErrorContains(t, err, "no binding or subscription leads from orders to plain")
	r.replay("orders", client.ReplayOptions{To: "plain", As: "eu"})
	r.replay("orders", client.ReplayOptions{To: "plain", All: true})
	require.Equal(t, []string{"old", "live", "old", "other", "live"}, r.bodies("plain"))
}

func TestAnExchangeReplaysByAllKeysAndByEachBindingsAge(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	r, ch := rig{t, n.Conn}, n.Channel()
	require.NoError(t, ch.ExchangeDeclare("orders", "direct", true, false, false, false, nil))
	require.NoError(t, ch.Confirm(false))
	r.keep("orders", true)
	r.queue("q", client.QueueSettings{})
	publish := func(key, body string, headers amqp.Table) {
		c, err := ch.PublishWithDeferredConfirm("orders", key, false, false, amqp.Publishing{Body: []byte(body), Headers: headers, ReplyTo: "gone", Expiration: "600000", MessageId: body})
		require.NoError(t, err)
		require.True(t, c.Wait())
	}
	publish("a", "a1", nil)
	publish("x", "bcc", amqp.Table{"BCC": []any{"b"}})
	_, err := r.Route(t.Context(), client.Route{Exchange: "orders", Keys: []string{"x", "a"}, Message: client.Message{Body: []byte("second key")}})
	require.ErrorIs(t, err, client.ErrUnroutable)
	require.NoError(t, ch.QueueBind("q", "a", "orders", false, nil))
	publish("a", "a2", nil)
	publish("b", "b1", nil)
	publish("x", "x1", nil)
	require.NoError(t, ch.QueueBind("q", "b", "orders", false, nil))
	publish("b", "b2", nil)
	r.purge("q")
	r.replay("orders", client.ReplayOptions{To: "q", UntilSubscribed: true})
	require.Equal(t, []string{"a1", "bcc", "second key", "b1"}, r.bodies("q"))
	d, _, err := ch.Get("q", true)
	require.NoError(t, err)
	require.Equal(t, []string{"orders", "a", "a1", "", ""}, []string{d.Exchange, d.RoutingKey, d.MessageId, d.ReplyTo, d.Expiration})
}

func TestARetryLoopKeepsAMessageOnce(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	r, ch := rig{t, n.Conn}, n.Channel()
	for name, arguments := range map[string]amqp.Table{
		"work": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "wait"},
		"wait": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work", "x-message-ttl": int32(1)},
	} {
		_, err := ch.QueueDeclare(name, true, false, false, false, arguments)
		require.NoError(t, err)
	}
	r.keep("work", false)
	deliveries, err := ch.Consume("work", "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.Publish("", "wait", false, false, amqp.Publishing{Body: []byte("delayed")}))
	for range 2 {
		require.NoError(t, amqptest.Receive(t, deliveries).Reject(false))
	}
	require.NoError(t, amqptest.Receive(t, deliveries).Ack(false))
	require.Equal(t, []string{"delayed"}, r.bodies("work.history"))
}

func TestARangeWithAGapNeedsPartial(t *testing.T) {
	t.Parallel()
	r := rig{t, doortest.Start(t).Conn}
	r.queue("jobs", client.QueueSettings{})
	r.publish("jobs", "before")
	r.keep("jobs", false)
	r.publish("jobs", numbers(0, 5)...)
	r.purge("jobs")
	_, err := r.Replay(t.Context(), "jobs", client.ReplayOptions{Since: client.Ago(time.Hour)})
	require.ErrorIs(t, err, client.ErrIncomplete)
	_, err = r.DeleteMessages(t.Context(), "jobs.history", r.messages("jobs.history")[2].MessageRef)
	require.NoError(t, err)
	_, err = r.Replay(t.Context(), "jobs", client.ReplayOptions{})
	require.ErrorContains(t, err, "it lacks 1 message")
	require.Empty(t, r.bodies("jobs"))
	require.Equal(t, uint64(1), r.replay("jobs", client.ReplayOptions{Partial: true}).Missing)
	require.Equal(t, []string{"0", "1", "3", "4"}, r.bodies("jobs"))
}

func TestAReplayWaitsForAFullQueueAndStopsIfItIsOvertaken(t *testing.T) {
	t.Parallel()
	r := rig{t, doortest.Start(t).Conn}
	r.queue("jobs", client.QueueSettings{})
	r.keep("jobs", false)
	r.publish("jobs", numbers(0, 100)...)
	for name, fills := range map[string]uint64{"refuses": 10, "drops": 5} {
		s := client.QueueSettings{MaxMessages: 10}
		if name == "drops" {
			s.Overflow = client.OverflowDropOldest
		}
		r.queue(name, s)
		_, err := r.StartReplay(t.Context(), "jobs", client.ReplayOptions{To: name})
		require.NoError(t, err)
		for round := range uint64(2) {
			r.await(name, func(x client.ReplayInfo) bool { return x.Published == (round+1)*fills })
			require.Equal(t, numbers(int(round*fills), int((round+1)*fills)), r.bodies(name))
			if round == 0 {
				r.purge(name)
			}
		}
	}
	_, err := r.StartReplay(t.Context(), "jobs", client.ReplayOptions{To: "drops", Since: client.Ago(time.Minute)})
	require.ErrorIs(t, err, client.ErrInUse)
	cancelled, err := r.CancelReplay(t.Context(), "drops")
	require.NoError(t, err)
	require.Equal(t, client.ReplayCancelled, cancelled.State)

	r.purge("jobs.history")
	require.Contains(t, r.await("refuses", hasState(client.ReplayStopped)).Failure, "left the history before their turn")
	info := r.replay("jobs", client.ReplayOptions{To: "refuses", Partial: true})
	require.Equal(t, []any{true, uint64(20), uint64(80)}, []any{info.Continued, info.Published, info.Missing})
}

func TestAnInterruptedReplayIsContinuedAndAFinishedOneIsReportedOnce(t *testing.T) {
	t.Parallel()
	r := rig{t, doortest.Start(t).Conn}
	r.queue("jobs", client.QueueSettings{})
	r.queue("again", client.QueueSettings{})
	r.keep("jobs", false)
	r.publish("jobs", numbers(0, 1000)...)
	ctx, interrupt := context.WithCancel(t.Context())
	info, err := r.Replay(ctx, "jobs", client.ReplayOptions{To: "again", Rate: 5, Progress: func(x client.ReplayInfo) {
		if x.Published > 0 {
			interrupt()
		}
	}})
	require.ErrorIs(t, err, context.Canceled)
	require.Less(t, r.await("again", hasState(client.ReplayStopped)).Published, uint64(1000))

	// This stands for a command that was killed while the cluster has finished its work.
	_, err = r.StartReplay(t.Context(), "jobs", client.ReplayOptions{To: "again"})
	require.NoError(t, err)
	r.await("again", hasState(client.ReplayDone))
	last := r.replay("jobs", client.ReplayOptions{To: "again"})
	require.Equal(t, []any{info.ID, true}, []any{last.ID, last.Continued})
	require.Equal(t, numbers(0, 1000), r.bodies("again"))
	require.False(t, r.replay("jobs", client.ReplayOptions{To: "again"}).Continued)
}

func TestAReplayOutlastsItsLeader(t *testing.T) {
	t.Parallel()
	nodes := doortest.StartCluster(t, false, nil, nil, nil)
	r := rig{t, nodes[0].Conn}
	r.queue("jobs", client.QueueSettings{})
	r.keep("jobs", false)
	r.publish("jobs", numbers(0, 3000)...)
	r.purge("jobs")
	cluster, err := r.Cluster(t.Context())
	require.NoError(t, err)
	leader := slices.IndexFunc(nodes, func(n *doortest.Node) bool { return n.Config.Node == cluster.Groups[0].Leader })
	r.Conn = nodes[(leader+1)%len(nodes)].Conn
	stopped := false
	r.replay("jobs", client.ReplayOptions{Rate: 1500, Progress: func(x client.ReplayInfo) {
		if x.Published > 0 && !stopped {
			stopped = true
			nodes[leader].Stop()
		}
	}})
	require.Equal(t, numbers(0, 3000), r.bodies("jobs"))
}

func TestAReplayKeepsWhatStillApplies(t *testing.T) {
	t.Parallel()
	r := rig{t, doortest.Start(t).Conn}
	r.queue("jobs", client.QueueSettings{Dedup: time.Hour, DedupCapacity: 100})
	r.keep("jobs", false)
	large := bytes.Repeat([]byte("x"), api.MaxMessageBytes+1)
	for _, m := range []client.Message{
		{Body: []byte("id"), DedupID: "1", GroupKey: "g", Priority: client.Priority(9)},
		{Body: []byte("id"), DedupID: "1", GroupKey: "g", Priority: client.Priority(9)},
		{Body: large},
		{Body: []byte("later"), Delay: time.Hour, ReplyTo: "jobs"},
	} {
		_, err := r.Publish(t.Context(), "jobs", m)
		require.NoError(t, err)
	}
	first := r.messages("jobs")
	r.purge("jobs")
	r.replay("jobs", client.ReplayOptions{})
	again := r.messages("jobs")
	require.Len(t, again, 3, "the duplicate is not kept, and the window drops no replayed message")
	require.Equal(t, []any{"g", uint8(9), true}, []any{again[0].Group, again[0].Priority, bytes.Equal(large, again[1].Message.Body)})
	require.WithinDuration(t, first[2].ReadyAt, again[2].ReadyAt, time.Second)
	require.Empty(t, again[2].Message.ReplyTo)

	_, err := r.CreateQueueWithOptions(t.Context(), "unique", client.QueueSettings{}, client.QueueOptions{Unique: true})
	require.NoError(t, err)
	r.replay("jobs", client.ReplayOptions{To: "unique"})
	require.Equal(t, uint64(1), r.replay("jobs", client.ReplayOptions{To: "unique"}).Skipped)

	r.queue("small", client.QueueSettings{MaxBytes: 1000})
	_, err = r.Replay(t.Context(), "jobs", client.ReplayOptions{To: "small"})
	require.ErrorContains(t, err, "refuses a message for good")
	require.Equal(t, uint64(1), r.replay("jobs", client.ReplayOptions{To: "small", Partial: true}).Missing)
	require.Equal(t, []string{"id", "later"}, r.bodies("small"))
}

func TestHistoriesAndReplaysEndWithTheirOwnersRights(t *testing.T) {
	t.Parallel()
	n := doortest.StartSecure(t)
	admin := rig{t, n.Conn}
	admin.queue("jobs", client.QueueSettings{})
	admin.queue("small", client.QueueSettings{MaxMessages: 1})
	ann := access.User{Name: "ann", Consume: []string{"jobs"}, Manage: []string{"jobs"}}
	r := rig{t, n.Connect(client.WithCredentials(n.Credentials(n.AddUser(&ann))))}
	settings := client.HistorySettings{For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}
	require.ErrorIs(t, r.Keep(t.Context(), "jobs", settings), client.ErrDenied)
	ann.Manage, ann.Publish = []string{"jobs", "jobs.history"}, []string{"small"}
	n.SetUser(ann)
	r.keep("jobs", false)
	admin.publish("jobs", "0", "1")
	_, err := r.StartReplay(t.Context(), "jobs", client.ReplayOptions{To: "small"})
	require.ErrorIs(t, err, client.ErrDenied, "it needs consume on the history")
	ann.Consume = []string{"jobs", "jobs.history"}
	n.SetUser(ann)
	_, err = r.StartReplay(t.Context(), "jobs", client.ReplayOptions{To: "small"})
	require.NoError(t, err)
	admin.await("small", func(x client.ReplayInfo) bool { return x.Published == 1 })

	ann.Consume = nil
	n.SetUser(ann)
	require.Contains(t, admin.await("small", hasState(client.ReplayStopped)).Failure, "ann")
	admin.publish("jobs", "2")
	h, err := admin.History(t.Context(), "jobs")
	require.NoError(t, err)
	require.Equal(t, []any{true, uint64(2)}, []any{h.Stopped, h.Messages})
	admin.keep("jobs", false)
	admin.publish("jobs", "3")
	_, err = admin.CountReplay(t.Context(), "jobs", client.ReplayOptions{})
	require.ErrorContains(t, err, "it lacks 1 message")
}

func TestAPatternBelowASourceGivesNoRightOnItsHistory(t *testing.T) {
	t.Parallel()
	n, ctx := doortest.StartSecure(t), t.Context()
	admin := rig{t, n.Conn}
	for _, name := range []string{"team", "team.mine", "team.mine.copy", "team.order.history"} {
		admin.queue(name, client.QueueSettings{})
	}
	admin.keep("team", false)
	admin.keep("team.mine", false)
	for _, name := range []string{"team", "team.mine", "team.order.history"} {
		admin.publish(name, "0")
	}
	below := []string{"team.>", "team.order.history"}
	ann := access.User{Name: "ann", Consume: below, Manage: below, Publish: below, Look: []string{access.All}}
	r := rig{t, n.Connect(client.WithCredentials(n.Credentials(n.AddUser(&ann))))}

	for _, err := range r.BrowseMessages(ctx, "team.history", client.Filter{}) {
		require.ErrorContains(t, err, `lacks the right consume on "team"`)
	}
	_, err := r.CountReplay(ctx, "team", client.ReplayOptions{To: "team.mine", All: true})
	require.ErrorIs(t, err, client.ErrDenied)
	_, err = r.StartReplay(ctx, "team", client.ReplayOptions{To: "team.mine", All: true})
	require.ErrorIs(t, err, client.ErrDenied)
	_, err = r.PurgeQueue(ctx, "team.history")
	require.ErrorIs(t, err, client.ErrDenied)
	m := admin.messages("team.history")[0]
	_, err = r.DeleteMessages(ctx, "team.history", client.MessageRef{ID: m.ID, Place: m.Place})
	require.ErrorIs(t, err, client.ErrDenied)
	require.ErrorIs(t, r.DeleteQueue(ctx, "team.history"), client.ErrDenied)
	require.Equal(t, []string{"0"}, admin.bodies("team.history"))

	require.Equal(t, []string{"0"}, r.bodies("team.mine.history"), "the pattern has its source")
	require.NoError(t, r.DeleteQueue(ctx, "team.mine.history"))
	ann.Consume = []string{"team.order.*"}
	n.SetUser(ann)
	require.Equal(t, []string{"0"}, r.bodies("team.order.history"), "it is an ordinary queue")
	ann.Consume = []string{"*.history"}
	n.SetUser(ann)
	require.Equal(t, []string{"0"}, r.bodies("team.history"), "the pattern spells the suffix")
}

func TestAPatternBelowASourceShowsNothingOfItsHistory(t *testing.T) {
	t.Parallel()
	n, ctx := doortest.StartSecure(t), t.Context()
	admin := rig{t, n.Conn}
	for _, name := range []string{"team", "team.mine", "team.order.history"} {
		admin.queue(name, client.QueueSettings{})
	}
	admin.keep("team", false)
	admin.keep("team.mine", false)
	admin.replay("team", client.ReplayOptions{To: "team.mine"})
	below := []string{"team.*", "team.*.*"}
	ann := n.Connect(client.WithCredentials(n.Credentials(n.AddUser(&access.User{Name: "ann", Consume: below, Look: below}))))

	_, err := ann.History(ctx, "team")
	assert.ErrorIs(t, err, client.ErrDenied)
	q, err := ann.Queue(ctx, "team.mine")
	require.NoError(t, err)
	assert.Equal(t, api.HiddenName, q.Replay.Source)
	_, err = ann.History(ctx, "team.mine")
	assert.NoError(t, err, "the pattern has its source")
	_, err = ann.Queue(ctx, "team.order.history")
	assert.NoError(t, err, "it is an ordinary queue")
}

func TestUntilSubscribedDoesNotGuessAboutABindingThatIsGone(t *testing.T) {
	t.Parallel()
	r, ctx := rig{t, doortest.Start(t).Conn}, t.Context()
	r.queue("q", client.QueueSettings{})
	r.keep("amq.topic", true)
	route := func(body string) {
		_, err := r.Route(ctx, client.Route{Exchange: "amq.topic", Keys: []string{"a.b"}, Message: client.Message{Body: []byte(body)}})
		require.Equal(t, body == "0", err != nil, "only the first is unroutable: %v", err)
	}
	narrow, wide := client.Binding{Source: "amq.topic", Destination: "q", Key: "a.*"}, client.Binding{Source: "amq.topic", Destination: "q", Key: "#"}
	route("0")
	require.NoError(t, r.Bind(ctx, narrow))
	route("1")
	require.NoError(t, r.Bind(ctx, wide))
	route("2")
	require.NoError(t, r.Unbind(ctx, narrow))
	o := client.ReplayOptions{To: "q", UntilSubscribed: true}
	_, err := r.CountReplay(ctx, "amq.topic", o)
	require.ErrorContains(t, err, "it is not known whether q got it")
	o.Partial = true
	require.EqualValues(t, 1, r.replay("amq.topic", o).Missing)
	require.Equal(t, []string{"1", "2", "0"}, r.bodies("q"))
}

func TestAHistoryIsInTheShardOfItsSourceAndReplaysToAnother(t *testing.T) {
	t.Parallel()
	r := rig{t, doortest.Start(t).Conn}
	_, err := r.CreateShard(t.Context(), "far", client.ShardSettings{Names: []string{"jobs"}})
	require.NoError(t, err)
	r.queue("jobs", client.QueueSettings{})
	r.queue("near", client.QueueSettings{})
	r.queue("fast", client.QueueSettings{Durability: client.DurabilityMemory})
	r.keep("jobs", false)
	r.publish("jobs", numbers(0, 10)...)
	for _, to := range []string{"near", "fast"} {
		r.replay("jobs", client.ReplayOptions{To: to})
		require.Equal(t, numbers(0, 10), r.bodies(to))
	}
	err = r.Keep(t.Context(), "fast", client.HistorySettings{For: time.Hour, MaxBytes: 1, MaxMemory: 1})
	require.ErrorContains(t, err, "a history needs a source on disk")
}

func TestAllHistoriesTakeAtMostAThird(t *testing.T) {
	t.Parallel()
	r := rig{t, doortest.Start(t, "--memory-limit", "256MiB").Conn}
	_, room, err := r.HistoryRoom(t.Context(), "q0")
	require.NoError(t, err)
	require.Less(t, room, uint64(256<<20)/3)
	for i, fits := range []bool{true, true, false} {
		source := fmt.Sprint("q", i)
		r.queue(source, client.QueueSettings{})
		err := r.Keep(t.Context(), source, client.HistorySettings{For: time.Hour, MaxBytes: 1 << 20, MaxMemory: room * 2 / 5})
		require.Equal(t, fits, err == nil, err)
	}
	require.ErrorIs(t, r.Keep(t.Context(), "q0", client.HistorySettings{For: time.Hour, MaxBytes: 1 << 49, MaxMemory: 1}), client.ErrTooLarge)
}
