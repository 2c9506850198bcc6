package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// party is a requester or a worker at one node. Every worker replies with the body of the request.
type party struct {
	*testing.T
	node           *amqptest.Node
	queue, replies string
}

var requestersByProtocol = map[string]func(p party, body string) (reply string){
	"go": func(p party, body string) string {
		ctx, cancel := context.WithTimeout(p.Context(), amqptest.Patience)
		defer cancel()
		r, err := p.node.Conn.Request(ctx, p.queue, client.Message{Body: []byte(body)}, client.WithDurableReply(p.replies))
		require.NoError(p, err)
		return string(r.Body)
	},
	"cli": func(p party, body string) string {
		r := p.ferry("request", p.queue, body, "--reply-to", p.replies)
		require.Equal(p, ExitOK, r.code, r.err)
		return strings.TrimSpace(r.out)
	},
	"http": func(p party, body string) string {
		_, err := p.post("queues/"+p.queue+"/messages?correlation_id=7&reply_to="+p.replies, []byte(body))
		require.NoError(p, err)
		taken, err := p.post("queues/"+p.replies+"/take?wait_ms=60000", nil)
		require.NoError(p, err)
		require.Len(p, taken, 1)
		require.Equal(p, "7", taken[0].CorrelationID)
		return *taken[0].Body
	},
	"amqp":        func(p party, body string) string { return p.askByAMQP(p.replies, body) },
	"amqp-direct": func(p party, body string) string { return p.askByAMQP("amq.rabbitmq.reply-to", body) },
}

var workersByProtocol = map[string]func(p party){
	"go": func(p party) {
		_, err := p.node.Conn.Respond(p.Context(), p.queue, echo)
		require.NoError(p, err)
	},
	"cli": func(p party) { p.background(func() { p.ferry("reply", p.queue, "--echo") }) },
	"http": func(p party) {
		p.background(func() {
			var err error
			for err == nil {
				err = p.replyByHTTP()
			}
			assert.ErrorIs(p, err, context.Canceled)
		})
	},
	"amqp": func(p party) {
		ch := amqptest.Channel(p, p.node.Dial())
		requests, err := ch.ConsumeWithContext(p.Context(), p.queue, "", false, false, false, false, nil)
		require.NoError(p, err)
		p.background(func() {
			for d := range requests {
				assert.NoError(p, ch.Publish("", d.ReplyTo, false, false, amqp.Publishing{CorrelationId: d.CorrelationId, Body: d.Body}))
				assert.NoError(p, d.Ack(false))
			}
		})
	},
}

func (p party) background(f func()) {
	var running sync.WaitGroup
	running.Go(f)
	p.Cleanup(running.Wait)
}

func (p party) ferry(args ...string) ran {
	return ferryContext(p.Context(), map[string]string{"FERRY_URL": "ferry://" + p.node.Config.Listen}, "", args...)
}

// post returns the messages in the answer, if it has some.
func (p party) post(path string, body []byte) ([]view.Taken, error) {
	r, err := http.NewRequestWithContext(p.Context(), "POST", p.node.Node.URL+"/v1/"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := p.node.Client.Do(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, errors.New(resp.Status)
	}
	var answer struct{ Messages []view.Taken }
	err = json.NewDecoder(resp.Body).Decode(&answer)
	return answer.Messages, err
}

func (p party) replyByHTTP() error {
	taken, err := p.post("queues/"+p.queue+"/take?wait_ms=60000", nil)
	if len(taken) == 0 {
		return err
	}
	m := taken[0]
	commit := map[string][]map[string]string{"settle": {{"handle": m.Handle, "action": "ack"}}}
	if m.ReplyTo != "" {
		commit["publish"] = []map[string]string{{"to": m.ReplyTo, "correlation_id": m.CorrelationID, "body": *m.Body}}
	}
	body, err := json.Marshal(commit)
	if err == nil {
		_, err = p.post("commit", body)
	}
	return err
}

func (p party) askByAMQP(replyTo, body string) string {
	ch := amqptest.Channel(p, p.node.Dial())
	replies, err := ch.Consume(replyTo, "", true, false, false, false, nil)
	require.NoError(p, err)
	require.NoError(p, ch.Publish("", p.queue, false, false, amqp.Publishing{ReplyTo: replyTo, CorrelationId: "7", Body: []byte(body)}))
	d := amqptest.Receive(p, replies)
	require.Equal(p, "7", d.CorrelationId)
	return string(d.Body)
}

func (p party) awaitQueue(done func(client.QueueInfo) bool) {
	require.Eventually(p, func() bool {
		q, err := p.node.Conn.Queue(p.Context(), p.queue)
		return err == nil && done(q)
	}, amqptest.Patience, 10*time.Millisecond)
}

// Each requester asks at each node, because only the leader knows that a worker polls.
func TestEveryRequesterGetsTheReplyOfEveryWorker(t *testing.T) {
	t.Parallel()
	nodes := amqptest.StartCluster(t)
	conn := nodes[0].Conn
	for protocol, work := range workersByProtocol {
		t.Run(protocol, func(t *testing.T) {
			w := party{T: t, node: nodes[0], queue: protocol}
			require.NoError(t, conn.CreateQueue(t.Context(), w.queue, client.QueueSettings{}))
			require.Equal(t, ExitNoResponder, w.ferry("request", w.queue, "chair").code)
			work(w)
			w.awaitQueue(func(q client.QueueInfo) bool { return q.Consumers > 0 || q.Polled })
			for name, ask := range requestersByProtocol {
				for _, node := range nodes {
					p := party{t, node, w.queue, w.queue + "." + name + "." + node.Config.Node}
					require.NoError(t, conn.CreateQueue(t.Context(), p.replies, client.QueueSettings{}))
					require.Equal(t, "for "+p.replies, ask(p, "for "+p.replies))
				}
			}
			r := w.ferry("request", w.queue, "chair")
			require.Equal(t, ExitOK, r.code, r.err)
			require.Equal(t, protocol == "amqp" || protocol == "http", strings.Contains(r.err, "--reply-to QUEUE"), r.err)
		})
	}
	t.Run("an AMQP requester has left", func(t *testing.T) {
		w := party{T: t, node: nodes[0], queue: "late"}
		require.NoError(t, conn.CreateQueue(t.Context(), w.queue, client.QueueSettings{}))
		workersByProtocol["go"](w)
		require.NoError(t, w.node.Channel().Publish("", w.queue, false, false, amqp.Publishing{ReplyTo: "gone"}))
		w.awaitQueue(func(q client.QueueInfo) bool { return q.Acked == 1 })
	})
}

func TestAWorkerRepliesOnlyWhereTheAMQPRequesterMayPublish(t *testing.T) {
	t.Parallel()
	node := amqptest.StartSecure(t)
	const queue = "vhost.shop.prices"
	require.NoError(t, node.Conn.CreateQueue(t.Context(), queue, client.QueueSettings{}))
	token := node.AddUser(&access.User{Name: "shop", Publish: []string{queue, "vhost.shop.replies"}})
	ch := amqptest.Channel(t, node.DialAs("shop", token, "shop"))
	for replyTo, want := range map[string]string{"replies": "vhost.shop.replies", "payments": ""} {
		require.NoError(t, ch.Publish("", "prices", false, false, amqp.Publishing{ReplyTo: replyTo}))
		taken, err := node.Conn.Take(t.Context(), queue, client.TakeOptions{Wait: amqptest.Patience})
		require.NoError(t, err)
		require.Len(t, taken, 1)
		require.Equal(t, want, taken[0].ReplyQueue)
		require.Equal(t, replyTo, taken[0].Header.Get("reply-to"))
	}
}
