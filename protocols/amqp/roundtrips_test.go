package amqp_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// cost is the work of the leaders for an operation. A commit takes a round trip and a sync, and a verified read
// a round trip. docs/internals/profile.md has these counts too.
type cost struct{ commands, commits, reads int }

// meter is a client that counts the cost of its operations. Its exchange and its queue have the same name.
type meter struct {
	*amqp.Channel
	t       *testing.T
	cluster []*amqptest.Node
	node    *amqptest.Node
	token   string // of the user root; "" without users
	name    string
}

// everyday has the operations. Each function prepares one, and measures it.
var everyday = map[string]func(m *meter){
	"confirm": func(m *meter) { m.expect(cost{1, 1, 0}, nil, m.publish) },
	"publish to delivery": func(m *meter) {
		deliveries := m.consume(m.name, 1000)
		m.expect(cost{1, 1, 0}, nil, func() {
			m.publish()
			amqptest.Receive(m.t, deliveries)
		})
	},
	"ack to delivery with prefetch 1": func(m *meter) {
		deliveries := m.consume(m.name, 1)
		m.publish()
		d := amqptest.Receive(m.t, deliveries)
		m.expect(cost{1, 1, 0}, m.publish, func() {
			m.must(d.Ack(false))
			d = amqptest.Receive(m.t, deliveries)
		})
	},
	"ack and get": func(m *meter) {
		m.publish()
		d := m.get()
		m.expect(cost{2, 1, 0}, m.publishElsewhere, func() {
			m.must(d.Ack(false))
			d = m.get()
		})
	},
	"nack and get": func(m *meter) {
		m.publish()
		d := m.get()
		m.expect(cost{2, 2, 1}, nil, func() { // a redelivery reads the type of its queue
			m.must(d.Nack(false, true))
			d = m.get()
		})
	},
	"nack, and get from another queue": func(m *meter) { // only the first get could overtake a dead letter
		own, _ := m.declareTemporary()
		m.publish()
		var d amqp.Delivery
		m.expect(cost{2, 2, 1}, func() { d = m.get() }, func() {
			m.must(d.Nack(false, true))
			m.getNothing(own, own)
		})
	},
	"empty gets": func(m *meter) {
		own, consumed := m.declareTemporary()
		m.publish()
		m.get() // stays leased
		m.must(second(m.node.Conn.Publish(m.t.Context(), m.name, client.Message{Delay: time.Hour})))
		m.expect(cost{0, 0, 3}, nil, func() { m.getNothing(m.name, own, consumed) })
	},
	"get of a paused queue on a new channel": func(m *meter) {
		m.publish()
		m.must(m.node.Conn.PauseQueue(m.t.Context(), m.name))
		conn := m.connect()
		m.expect(cost{0, 0, 1}, func() { m.Channel = amqptest.Channel(m.t, conn) }, func() { m.getNothing(m.name) })
		m.must(conn.Close())
	},
	"ack, two empty gets and a get": func(m *meter) {
		own, consumed := m.declareTemporary()
		m.publish()
		d := m.get()
		m.expect(cost{2, 2, 2}, m.publishElsewhere, func() {
			m.must(d.Ack(false))
			m.getNothing(own, consumed)
			time.Sleep(5 * time.Millisecond) // as between zones, the get is too late for the commit of the ack
			d = m.get()
		})
	},
	"keep an expiring queue alive": func(m *meter) {
		m.name += "-expiring"
		declare := func() { m.must(declareQueue(m.name, expiring)(m.Channel)) }
		declare()
		m.expect(cost{1, 1, 1}, nil, declare)
		m.expect(cost{1, 1, 0}, nil, func() { m.getNothing(m.name) })
		m.expect(cost{1, 1, 0}, nil, m.take)
	},
	"declare temporary queues that are in use": func(m *meter) {
		own, consumed := m.declareTemporary()
		m.expect(cost{0, 0, 2}, nil, func() {
			m.must(second(m.QueueDeclare(own, false, false, true, false, nil)))
			m.must(declareQueue(consumed, expiring)(m.Channel))
		})
	},
	"empty take": func(m *meter) { m.expect(cost{0, 0, 1}, nil, m.take) },
	"SQS empty receive": func(m *meter) {
		m.expect(cost{0, 0, 1}, nil, func() { m.sqs("ReceiveMessage", `"WaitTimeSeconds":0`) })
	},
	"publish, then ack": func(m *meter) {
		deliveries := m.consume(m.name, 1)
		m.publish()
		d := amqptest.Receive(m.t, deliveries)
		m.expect(cost{2, 2, 0}, nil, func() {
			m.must(m.Publish("", m.name, false, false, amqp.Publishing{}))
			m.must(d.Ack(false))
			d = amqptest.Receive(m.t, deliveries)
		})
	},
	"request and reply": func(m *meter) {
		m.must(second(m.QueueDeclare(m.name+"-replies", false, false, true, false, nil)))
		requests, replies := m.consume(m.name, 1000), m.consume(m.name+"-replies", 1000)
		m.expect(cost{2, 2, 0}, nil, func() {
			m.must(m.Publish("", m.name, false, false, amqp.Publishing{ReplyTo: m.name + "-replies"}))
			m.must(m.Publish("", amqptest.Receive(m.t, requests).ReplyTo, false, false, amqp.Publishing{}))
			amqptest.Receive(m.t, replies)
		})
	},
	"declare a queue that exists": func(m *meter) {
		m.expect(cost{0, 0, 1}, nil, func() { m.must(declareQueue(m.name, nil)(m.Channel)) })
	},
	"declare and bind what exists": func(m *meter) { m.expect(cost{0, 0, 2}, nil, m.declareAndBind) },
	"declare and bind a new queue": func(m *meter) {
		m.expect(cost{2, 2, 1}, func() { m.must(second(m.QueueDelete(m.name, false, false, false))) }, m.declareAndBind)
	},
	"connect, declare, bind, publish, close": func(m *meter) { // the client does not wait for the last commit
		m.expect(cost{5, 2, 3}, nil, func() {
			conn := m.connect()
			m.publish()
			m.must(conn.Close())
		})
	},
	"connect, declare, publish without a confirm, close": func(m *meter) {
		m.expect(cost{5, 2, 1}, nil, func() {
			conn, err := m.node.TryDial(amqptest.Login("root", m.token, ""))
			m.must(err)
			ch := amqptest.Channel(m.t, conn)
			m.must(declareQueue(m.name, nil)(ch))
			m.must(ch.Publish("", m.name, false, false, amqp.Publishing{}))
			m.must(conn.Close())
		})
	},
	"consume an exclusive queue": func(m *meter) {
		var queue amqp.Queue
		m.expect(cost{1, 1, 1}, func() {
			var err error
			queue, err = m.QueueDeclare("", false, false, true, false, nil)
			m.must(err)
		}, func() { m.consume(queue.Name, 0) })
	},
	"SQS send":    func(m *meter) { m.expect(cost{1, 1, 0}, nil, func() { m.sqs("SendMessage", `"MessageBody":"x"`) }) },
	"SQS receive": func(m *meter) { m.expect(cost{1, 1, 0}, m.publish, func() { m.sqsReceive() }) },
	"SQS publish through SNS": func(m *meter) {
		sns := func(parameters string) {
			m.request(http.MethodPost, m.node.Node.URL, http.Header{}, "Version=2010-03-31&Action="+parameters)
		}
		topic := "&TopicArn=arn:aws:sns:r:1:" + m.name + "-topic"
		sns("CreateTopic&Name=" + m.name + "-topic")
		sns("Subscribe&Protocol=sqs&Endpoint=arn:aws:sqs:r:1:" + m.name + topic)
		m.expect(cost{1, 1, 1}, nil, func() { sns("Publish&Message=x" + topic) })
	},
	"SQS delete": func(m *meter) {
		var handle string
		m.expect(cost{1, 1, 0}, func() {
			m.publish()
			handle = m.sqsReceive()
		}, func() { m.sqs("DeleteMessage", fmt.Sprintf(`"ReceiptHandle":%q`, handle)) })
	},
}

func TestCommitsAndReadsOfEverydayOperations(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Run("without users", func(t *testing.T) { measureEveryday(t, amqptest.StartCluster(t), "") })
	t.Run("with users and shards", func(t *testing.T) {
		cluster := amqptest.StartSecureCluster(t)
		require.NoError(t, second(cluster[0].Conn.CreateShard(t.Context(), "shop", client.ShardSettings{Names: []string{"shop.>"}})))
		measureEveryday(t, cluster, cluster[0].AddUser(&access.User{Name: "root", Admin: true}))
	})
}

func measureEveryday(t *testing.T, cluster []*amqptest.Node, token string) {
	count := 0
	for name, measure := range everyday {
		if token != "" && strings.HasPrefix(name, "SQS") { // the meter signs no requests
			continue
		}
		for _, n := range cluster { // the leader and its followers
			count++
			t.Run(name+" at "+n.Config.Node, func(t *testing.T) {
				m := &meter{t: t, cluster: cluster, node: n, token: token, name: fmt.Sprint("q", count)}
				if token != "" {
					m.name = "shop." + m.name
				}
				conn := m.connect()
				measure(m)
				m.must(conn.Close())
			})
			if t.Failed() { // each failure takes long
				return
			}
		}
	}
}

// expect repeats an operation until it has exactly the wanted cost. A busy machine or work in the background can
// add to the cost of an attempt, but never lowers it. prepare may be nil.
func (m *meter) expect(want cost, prepare, operation func()) {
	seen := map[cost]int{}
	for end := time.Now().Add(amqptest.Patience); seen[want] == 0; {
		require.True(m.t, time.Now().Before(end), "the cost must be %+v, and the attempts had %+v", want, seen)
		if prepare != nil {
			prepare()
		}
		before := m.since(cost{})
		operation()
		got := m.since(before)
		for late := time.Now().Add(time.Second); got.commands < want.commands && time.Now().Before(late); {
			got = m.since(before)
		}
		seen[got]++
	}
}

// since returns the work of all nodes, without an earlier total.
func (m *meter) since(before cost) cost {
	c := cost{-before.commands, -before.commits, -before.reads}
	counters := map[string]*int{
		"ferry_broker_entry_operations_sum": &c.commands, "ferry_broker_entry_operations_count": &c.commits,
		"ferry_cluster_verified_reads_total": &c.reads,
	}
	for _, n := range m.cluster {
		url, header := "http://"+n.Config.HTTP+"/metrics", http.Header{"Accept-Encoding": {"identity"}}
		if m.token != "" {
			url = "https://" + n.Config.HTTP + "/metrics"
			header.Set("Authorization", "Bearer "+m.token)
		}
		for line := range strings.Lines(string(m.request(http.MethodGet, url, header, ""))) {
			series, value, _ := strings.Cut(strings.TrimSpace(line), " ")
			if name, _, _ := strings.Cut(series, "{"); counters[name] != nil {
				count, err := strconv.Atoi(value)
				m.must(err)
				*counters[name] += count
			}
		}
	}
	return c
}

func (m *meter) request(method, url string, header http.Header, body string) []byte {
	r, err := http.NewRequest(method, url, strings.NewReader(body))
	m.must(err)
	r.Header = header
	answer, err := m.node.Client.Do(r)
	m.must(err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	m.must(err)
	require.Equal(m.t, http.StatusOK, answer.StatusCode, "%s", text)
	return text
}

func (m *meter) must(err error) {
	m.t.Helper()
	require.NoError(m.t, err)
}

func (m *meter) connect() *amqp.Connection {
	conn, err := m.node.TryDial(amqptest.Login("root", m.token, ""))
	m.must(err)
	m.Channel = amqptest.Channel(m.t, conn)
	m.must(declareExchange(m.name, nil)(m.Channel))
	m.declareAndBind()
	m.must(m.Confirm(false))
	return conn
}

func (m *meter) declareAndBind() {
	m.must(declareQueue(m.name, nil)(m.Channel))
	m.must(m.QueueBind(m.name, "", m.name, false, nil))
}

func (m *meter) publish() {
	confirm, err := m.PublishWithDeferredConfirm(m.name, "", false, false, amqp.Publishing{Body: []byte("x")})
	m.must(err)
	require.True(m.t, confirm.Wait())
}

func (m *meter) publishElsewhere() {
	m.must(second(m.node.Conn.Publish(m.t.Context(), m.name, client.Message{})))
}

func (m *meter) consume(queue string, prefetch int) <-chan amqp.Delivery {
	m.must(m.Qos(prefetch, 0, false))
	deliveries, err := m.Consume(queue, "", false, false, false, false, nil)
	m.must(err)
	return deliveries
}

func (m *meter) get() amqp.Delivery {
	d, found, err := m.Get(m.name, false)
	m.must(err)
	require.True(m.t, found)
	return d
}

func (m *meter) getNothing(queues ...string) {
	for _, queue := range queues {
		_, found, err := m.Get(queue, false)
		m.must(err)
		require.False(m.t, found)
	}
}

func (m *meter) take() { m.must(second(m.node.Conn.Take(m.t.Context(), m.name, client.TakeOptions{}))) }

var expiring = amqp.Table{"x-expires": int32(3_600_000)}

// declareTemporary declares an exclusive queue, and an expiring queue with a consumer.
func (m *meter) declareTemporary() (own, consumed string) {
	own, consumed = m.name+"-own", m.name+"-consumed"
	m.must(second(m.QueueDeclare(own, false, false, true, false, nil)))
	m.must(declareQueue(consumed, expiring)(m.Channel))
	m.consume(consumed, 1)
	return own, consumed
}

func (m *meter) sqs(action, field string) []byte {
	return m.request(http.MethodPost, m.node.Node.URL, http.Header{"X-Amz-Target": {"AmazonSQS." + action}},
		fmt.Sprintf(`{"QueueUrl":"%s/123456789012/%s",%s}`, m.node.Node.URL, m.name, field))
}

func (m *meter) sqsReceive() (handle string) {
	var answer struct {
		Messages []struct{ ReceiptHandle string }
	}
	m.must(json.Unmarshal(m.sqs("ReceiveMessage", `"WaitTimeSeconds":20`), &answer))
	require.Len(m.t, answer.Messages, 1)
	return answer.Messages[0].ReceiptHandle
}

func TestAGetFindsTheMessageThatTheAckBeforeItFrees(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	for _, group := range []string{"", "g"} { // an exclusive queue, and a message group
		m := &meter{Channel: n.Channel(), t: t, name: "q" + group}
		m.must(second(n.Conn.CreateQueueWithOptions(t.Context(), m.name, client.QueueSettings{Exclusive: group == ""}, client.QueueOptions{})))
		for i := range byte(20) {
			m.must(second(n.Conn.Publish(t.Context(), m.name, client.Message{Body: []byte{i}, GroupKey: group})))
		}
		for i := range byte(20) {
			d := m.get()
			require.Equal(t, []byte{i}, d.Body)
			m.must(d.Ack(false))
		}
	}
}

func TestAnIdlePollerSeesEachChangeOfItsQueue(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	m := &meter{Channel: n.Channel(), t: t, node: n, name: "q"}
	m.must(declareQueue("q", nil)(m.Channel))
	for range 10 {
		m.getNothing("q", "q")
		m.must(m.Publish("", "q", false, false, amqp.Publishing{}))
		d := m.get()
		m.getNothing("q", "q")
		m.must(d.Nack(false, true))
		m.must(m.get().Ack(false))
		m.getNothing("q", "q")
		m.must(second(n.Conn.Publish(t.Context(), "q", client.Message{Delay: 5 * time.Millisecond})))
		time.Sleep(7 * time.Millisecond)
		m.must(m.get().Ack(false))
	}
	m.getNothing("q", "q")
	m.must(n.Conn.DeleteQueue(t.Context(), "q"))
	_, _, err := n.Channel().Get("q", false)
	amqptest.RequireError(t, err, amqp.NotFound, "q")
	m.must(second(n.Conn.CreateQueueWithOptions(t.Context(), "q", client.QueueSettings{}, client.QueueOptions{Owned: true})))
	_, _, err = m.Get("q", false)
	amqptest.RequireError(t, err, amqp.ResourceLocked, "q")
}

func TestBindingAgainKeepsTheRulesOfABind(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	login := func(u *access.User) func() *amqp.Channel {
		token := n.AddUser(u)
		return func() *amqp.Channel { return amqptest.Channel(t, n.DialAs(u.Name, token, "")) }
	}
	bind := func(ch *amqp.Channel, queue string) error { return ch.QueueBind(queue, "k", "amq.direct", false, nil) }
	owners := func() (all []string) {
		for b, err := range n.Conn.Bindings(t.Context(), client.BindingFilter{Destination: "q"}) {
			require.NoError(t, err)
			all = append(all, b.Owner)
		}
		return all
	}
	asApp := login(app())
	ch := asApp()
	require.NoError(t, declareQueue("q", nil)(ch))
	require.NoError(t, second(ch.QueueDeclare("own", false, false, true, false, nil)))
	require.NoError(t, bind(ch, "own"))
	amqptest.RequireError(t, bind(asApp(), "own"), amqp.ResourceLocked, "own")

	require.NoError(t, bind(ch, "q"))
	require.NoError(t, bind(login(&access.User{Name: "root", Admin: true})(), "q"))
	require.Equal(t, []string{"root"}, owners())
	amqptest.RequireError(t, bind(login(&access.User{Name: "root", Look: everything})(), "q"), amqp.AccessRefused, "")

	ch = asApp()
	require.NoError(t, bind(ch, "q"))
	require.NoError(t, n.Conn.DeleteQueue(t.Context(), "q"))
	amqptest.RequireError(t, bind(asApp(), "q"), amqp.NotFound, "q")
	require.NoError(t, declareQueue("q", nil)(asApp()))
	require.NoError(t, bind(ch, "q"))
	require.Equal(t, []string{"app"}, owners())
}

func TestAClosedConnectionNoLongerCountsForItsUser(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	n := amqptest.StartSecure(t)
	m := &meter{t: t, node: n, token: n.AddUser(&access.User{Name: "root", Admin: true, Connections: 1}), name: "q"}
	for range 100 {
		conn := m.connect()
		m.publish()
		m.must(conn.Close())
	}
}
