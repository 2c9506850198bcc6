package search_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/search"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

const order = "order-17"

// shop is a node whose trace has 40 events.
type shop struct {
	*testing.T
	*doortest.Node
}

func startShop(t *testing.T) shop {
	t.Parallel()
	s := shop{t, doortest.StartSecure(t, "--trace-events", "40")}
	s.create("backlog", client.QueueSettings{}, client.QueueOptions{})
	return s
}

func (s shop) create(queue string, settings client.QueueSettings, o client.QueueOptions) {
	_, err := s.Conn.CreateQueueWithOptions(s.Context(), queue, settings, o)
	require.NoError(s, err)
}

func (s shop) publish(queue, id string) client.MessageID {
	r, err := s.Conn.Publish(s.Context(), queue, client.Message{CorrelationID: id})
	require.NoError(s, err)
	return r.ID
}

func (s shop) fill(queue string, n int, m client.Message) {
	batch := make([]client.Message, n)
	for i := range batch {
		batch[i] = m
	}
	results, err := s.Conn.PublishBatch(s.Context(), queue, batch)
	require.NoError(s, err)
	require.NoError(s, results[n-1].Err)
}

// forget pushes all events out of the trace.
func (s shop) forget() { s.fill("backlog", 50, client.Message{}) }

// reject lets the first message of a queue die, in a later millisecond than its publish.
func (s shop) reject(queue string) {
	time.Sleep(2 * time.Millisecond)
	taken, err := s.Conn.Take(s.Context(), queue, client.TakeOptions{})
	require.NoError(s, err)
	_, err = s.Conn.Settle(s.Context(), taken[0].Handle.Reject("card expired"))
	require.NoError(s, err)
}

func (s shop) awaitReady(queue string) {
	require.Eventually(s, func() bool {
		q, err := s.Conn.Queue(s.Context(), queue)
		return err == nil && q.Ready > 0
	}, time.Minute, 5*time.Millisecond, queue)
}

func (s shop) find(conn *client.Conn, o search.Options) *search.Result {
	r, err := search.Find(s.Context(), conn, o)
	require.NoError(s, err)
	return r
}

func holders(r *search.Result) (queues []string) {
	for _, h := range r.Held {
		queues = append(queues, h.Queue)
	}
	return queues
}

func story(r *search.Result) string {
	var events []string
	for _, e := range r.History().Events {
		events = append(events, e.Kind+" "+e.Queue)
	}
	return strings.Join(events, ", ")
}

func TestDeadLettersAreFoundWhereverTheyWait(t *testing.T) {
	s := startShop(t)
	for _, queue := range []string{"target", "failed", "plain"} {
		s.create(queue, client.QueueSettings{}, client.QueueOptions{})
	}
	via := func(queue string) client.QueueOptions {
		return client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Key: &queue}}
	}
	s.create("sqs", client.QueueSettings{}, client.QueueOptions{DeadLetterTarget: "target"})
	s.create("amqp", client.QueueSettings{}, via("failed"))
	s.create("wait", client.QueueSettings{TTL: time.Hour}, via("retried"))
	s.create("retried", client.QueueSettings{}, via("wait"))
	s.create("full", client.QueueSettings{DLQMessages: 1}, client.QueueOptions{})
	s.publish("full", "another")
	s.reject("full")
	for queue, holder := range map[string]string{"plain": "plain.dlq", "sqs": "target", "amqp": "failed", "retried": "wait", "full": "full.dlq"} {
		s.publish(queue, order)
		s.reject(queue)
		s.awaitReady(holder)
		time.Sleep(2 * time.Millisecond) // so that the histories do not mix
	}
	s.publish("full", order) // alive, beside the parked one
	s.forget()

	r := s.find(s.Conn, search.Options{ID: order})
	require.ElementsMatch(t, []string{"plain.dlq", "target", "failed", "wait", "full"}, holders(r))
	require.Equal(t, "searched the dead letters: 6 messages in 6 queues", r.Coverage.Summary())
	for _, want := range []string{"published plain, failed plain, dead plain", "published sqs, failed sqs, dead sqs", "failed amqp, dead amqp, published failed", "failed full, parked full"} {
		require.Contains(t, story(r), want)
	}
	require.Len(t, s.find(s.Conn, search.Options{ID: order, AllQueues: true}).Held, 6)
}

func TestAnOrderOfWhichTheTraceHasAPartIsShownWholeAndOnce(t *testing.T) {
	s := startShop(t)
	s.create("pay", client.QueueSettings{}, client.QueueOptions{})
	s.create("mail", client.QueueSettings{}, client.QueueOptions{})
	s.publish("pay", order)
	require.Nil(t, s.find(s.Conn, search.Options{ID: order}).Coverage, "the trace has forgotten nothing")
	s.forget()
	s.reject("pay")
	require.Equal(t, "published pay, delivered pay, rejected pay, dead pay", story(s.find(s.Conn, search.Options{ID: order})))

	s.forget()
	time.Sleep(2 * time.Millisecond)
	mail := s.publish("mail", order)
	s.reject("mail")
	require.Equal(t, "published pay, failed pay, dead pay, published mail, delivered mail, rejected mail, dead mail",
		story(s.find(s.Conn, search.Options{ID: order})))
	require.Nil(t, s.find(s.Conn, search.Options{ID: mail.String()}).Coverage, "the trace has the latest events of this message")
}

func TestASearchReadsOnlyWhatTheUserMay(t *testing.T) {
	s := startShop(t)
	ids := map[string]string{}
	for _, queue := range []string{"open", "looked", "secret"} {
		s.create(queue, client.QueueSettings{}, client.QueueOptions{})
		ids[queue] = s.publish(queue, order).String()
		s.reject(queue)
	}
	s.forget()
	u := access.User{Name: "support"}
	u.Look, u.Consume = []string{"open.dlq", "looked.dlq"}, []string{"open.dlq"}
	conn := s.Connect(client.WithCredentials(s.Credentials(s.AddUser(&u))))

	r := s.find(conn, search.Options{ID: order})
	require.Equal(t, []string{"open.dlq"}, holders(r))
	require.Equal(t, []string{"left out 1 queue on which you lack the right look or consume"}, r.Gaps())
	require.Equal(t, []string{"looked.dlq"}, holders(s.find(conn, search.Options{ID: ids["looked"]})))
	require.Empty(t, s.find(conn, search.Options{ID: ids["secret"], AllQueues: true}).Held)
}

func TestASearchSaysThatDeadLettersMayBeOutOfSight(t *testing.T) {
	s := startShop(t)
	s.create("pay", client.QueueSettings{}, client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Exchange: "amq.fanout"}})
	s.forget()
	conn := s.Connect(client.WithCredentials(s.Credentials(s.AddUser(&access.User{Name: "pay", Look: []string{"pay"}, Consume: []string{"pay"}}))))
	require.Contains(t, strings.Join(s.find(conn, search.Options{ID: order}).Gaps(), ""), "queues on which you have no right")
	require.Empty(t, s.find(s.Conn, search.Options{ID: order}).Gaps())
}

func TestALongSearchStopsAndContinues(t *testing.T) {
	s := startShop(t)
	s.create("long", client.QueueSettings{}, client.QueueOptions{})
	s.create("short", client.QueueSettings{}, client.QueueOptions{DeadLetterTarget: "long"})
	s.create("small", client.QueueSettings{}, client.QueueOptions{})
	for i := range 100 {
		s.create(fmt.Sprint("empty", i), client.QueueSettings{}, client.QueueOptions{})
	}
	s.publish("small", order)
	s.reject("small")
	s.fill("long", 80, client.Message{Body: make([]byte, 900<<10)}) // more than a node reads for one page
	s.publish("long", order)
	s.forget()

	r := s.find(s.Conn, search.Options{ID: order, Limit: time.Nanosecond})
	require.Equal(t, []string{"small.dlq"}, holders(r), "the shortest queue comes first")
	require.Equal(t, "searched a part of the dead letters: about 1 of 82 messages, and 1 of 2 queues to the end", r.Coverage.Summary())

	var found []string
	var read []uint64
	for next := new(search.Position); next != nil; next = r.Coverage.Next {
		r = s.find(s.Conn, search.Options{ID: order, AllQueues: true, From: next, Limit: time.Nanosecond})
		found, read = append(found, holders(r)...), append(read, r.Coverage.Messages)
	}
	require.Equal(t, []string{"long", "small.dlq"}, found)
	require.Equal(t, []uint64{50, 50 + 73, 50 + 81, 50 + 82}, read)

	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	r, err := search.Find(ctx, s.Conn, search.Options{ID: order, Progress: func(uint64, uint64) { interrupt() }})
	require.NoError(t, err)
	require.Equal(t, "published small, failed small, dead small", story(r))
	require.Equal(t, &search.Position{Queue: "long"}, r.Coverage.Next)
}

func TestASearchForACommonIDStopsAfterAHundredMessages(t *testing.T) {
	s := startShop(t)
	s.fill("backlog", 130, client.Message{CorrelationID: order})
	r := s.find(s.Conn, search.Options{ID: order, AllQueues: true})
	require.Equal(t, []string{"the search has stopped after 100 messages with this ID"}, r.Gaps())
	require.Len(t, s.find(s.Conn, search.Options{ID: order, AllQueues: true, From: r.Coverage.Next}).Held, 30)
}

func TestAHistoryIsSearchedWhateverTheTraceHas(t *testing.T) {
	s := startShop(t)
	s.create("all", client.QueueSettings{}, client.QueueOptions{})
	require.NoError(t, s.Conn.Keep(t.Context(), "all", client.HistorySettings{For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}))
	id := s.publish("all", order)
	isKept := func(conn *client.Conn, o search.Options) *search.Result {
		r := s.find(conn, o)
		require.Len(t, r.Kept, 1)
		require.Equal(t, []any{"all", id}, []any{r.Kept[0].Source, r.Kept[0].ID})
		return r
	}
	require.Nil(t, isKept(s.Conn, search.Options{ID: order}).Coverage)
	_, err := s.Conn.PurgeQueue(t.Context(), "all")
	require.NoError(t, err)
	s.forget()
	r := isKept(s.Conn, search.Options{ID: order})
	require.Empty(t, r.Held, "no queue has it")
	require.Equal(t, "searched the dead letters and the histories: 1 message in 1 queue", r.Coverage.Summary())
	isKept(s.Conn, search.Options{ID: id.String()})
	r = isKept(s.Conn, search.Options{ID: order, AllQueues: true, From: new(search.Position), Limit: time.Nanosecond})
	require.Equal(t, "backlog", r.Coverage.Next.Queue, "histories and queues have one order")

	looker := s.Connect(client.WithCredentials(s.Credentials(s.AddUser(&access.User{Name: "support", Look: []string{"all.history"}}))))
	isKept(looker, search.Options{ID: id.String()})
	r = s.find(looker, search.Options{ID: order})
	require.Empty(t, r.Kept)
	require.Equal(t, 1, r.Coverage.Denied)
}
