package amqp_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp10 "github.com/Azure/go-amqp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	codec "github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// These tests use AMQP 1.0 through go-amqp, on which RabbitMQ's Go client is built.

// program is a connection of AMQP 1.0 with one session.
type program struct {
	*testing.T
	node      *amqptest.Node
	conn      *amqp10.Conn
	session   *amqp10.Session
	ctx       context.Context
	requests  *amqp10.Sender
	responses *amqp10.Receiver
}

func connect(t *testing.T, n *amqptest.Node, o amqp10.ConnOptions) *program {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*amqptest.Patience)
	t.Cleanup(cancel)
	conn, err := n.TryDial10(o)
	require.NoError(t, err)
	session, err := conn.NewSession(ctx, nil)
	require.NoError(t, err)
	return &program{T: t, node: n, conn: conn, session: session, ctx: ctx}
}

// request returns the status and the body of the response.
func (p *program) request(method, path string, body any) (int, any) {
	p.Helper()
	if p.requests == nil {
		p.requests = p.sender("/management", &amqp10.SenderOptions{Name: "pair", SettlementMode: amqp10.SenderSettleModeSettled.Ptr()})
		p.responses = p.receiver("/management", &amqp10.ReceiverOptions{Name: "pair", RequestedSenderSettleMode: amqp10.SenderSettleModeSettled.Ptr()})
	}
	if body == nil {
		body = amqp10.Null{}
	}
	m := &amqp10.Message{Value: body, Properties: &amqp10.MessageProperties{MessageID: uint64(7), To: &path, Subject: &method, ReplyTo: new("$me")}}
	require.NoError(p, p.requests.Send(p.ctx, m, nil))
	answer := p.receive(p.responses)
	require.Equal(p, uint64(7), answer.Properties.CorrelationID)
	status, err := strconv.Atoi(*answer.Properties.Subject)
	require.NoError(p, err)
	return status, answer.Value
}

type object = map[string]any

func (p *program) must(method, path string, body any) any {
	p.Helper()
	status, answer := p.request(method, path, body)
	require.Less(p, status, 300, answer)
	return answer
}

func (p *program) declare(queue string, arguments object) {
	p.Helper()
	p.must("PUT", "/queues/"+queue, object{"arguments": arguments})
}

func (p *program) sender(address string, o *amqp10.SenderOptions) *amqp10.Sender {
	p.Helper()
	s, err := p.session.NewSender(p.ctx, address, o)
	require.NoError(p, err)
	return s
}

func (p *program) receiver(address string, o *amqp10.ReceiverOptions) *amqp10.Receiver {
	p.Helper()
	r, err := p.session.NewReceiver(p.ctx, address, o)
	require.NoError(p, err)
	return r
}

// manual has no credit until the test gives some.
var manual = &amqp10.ReceiverOptions{Credit: -1}

func (p *program) outcome(s *amqp10.Sender, m *amqp10.Message) (amqp10.DeliveryState, error) {
	receipt, err := s.SendWithReceipt(p.ctx, m, nil)
	if err != nil {
		return nil, err
	}
	return receipt.Wait(p.ctx)
}

func (p *program) send(s *amqp10.Sender, m *amqp10.Message) {
	p.Helper()
	state, err := p.outcome(s, m)
	require.NoError(p, err)
	require.IsType(p, &amqp10.StateAccepted{}, state)
}

func text(body string) *amqp10.Message { return amqp10.NewMessage([]byte(body)) }

func (p *program) publish(queue string, bodies ...string) {
	p.Helper()
	s := p.sender("/queues/"+queue, nil)
	for _, body := range bodies {
		p.send(s, text(body))
	}
	require.NoError(p, s.Close(p.ctx))
}

func (p *program) receive(r *amqp10.Receiver) *amqp10.Message {
	p.Helper()
	m, err := r.Receive(p.ctx, nil)
	require.NoError(p, err)
	return m
}

func (p *program) awaitQueue(queue string, ready, leased uint64) {
	p.Helper()
	require.EventuallyWithT(p, func(t *assert.CollectT) {
		q, err := p.node.Conn.Queue(p.ctx, queue)
		assert.NoError(t, err)
		assert.Equal(t, [2]uint64{ready, leased}, [2]uint64{q.Ready, q.Leased}, "ready and leased")
	}, amqptest.Patience, 5*time.Millisecond)
}

func (p *program) browse(queue string) (all []client.BrowsedMessage) {
	p.Helper()
	for m, err := range p.node.Conn.BrowseMessages(p.ctx, queue, client.Filter{}) {
		require.NoError(p, err)
		all = append(all, m)
	}
	return all
}

// requireCondition checks the error with which the node has closed a link or connection.
func requireCondition(t *testing.T, err error, condition, part string) {
	t.Helper()
	e, ok := errors.AsType[*amqp10.Error](err)
	require.True(t, ok && e != nil, "want %s, got %v", condition, err)
	require.Equal(t, condition, string(e.Condition), e.Description)
	require.Contains(t, e.Description, part)
}

// shareNode runs tests side by side on one node. Each gets a connection, and a queue name of its own.
func shareNode(t *testing.T, tests map[string]func(p *program, queue string)) {
	t.Parallel()
	n := amqptest.Start(t)
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(connect(t, n, amqp10.ConnOptions{}), strings.NewReplacer(" ", "-", ",", "").Replace(name))
		})
	}
}

func TestOutcomesOfPublishes(t *testing.T) {
	shareNode(t, map[string]func(*program, string){
		"many are stored in order": func(p *program, q string) {
			const count = 3000 // more than the credit
			p.declare(q, nil)
			s := p.sender(q, nil) // a bare name
			var receipts []amqp10.SendReceipt
			for i := range count {
				r, err := s.SendWithReceipt(p.ctx, text(strconv.Itoa(i)), nil)
				require.NoError(p, err)
				receipts = append(receipts, r)
			}
			r := p.receiver("/queues/"+q, &amqp10.ReceiverOptions{Credit: 100})
			for i := range count {
				state, err := receipts[i].Wait(p.ctx)
				require.NoError(p, err)
				require.IsType(p, &amqp10.StateAccepted{}, state)
				m := p.receive(r)
				require.Equal(p, strconv.Itoa(i), string(m.GetData()))
				require.NoError(p, r.AcceptMessage(p.ctx, m))
			}
			p.awaitQueue(q, 0, 0)
		},
		"settled ones are stored before the detach": func(p *program, q string) {
			p.declare(q, nil)
			s := p.sender("/queues/"+q, &amqp10.SenderOptions{SettlementMode: amqp10.SenderSettleModeSettled.Ptr()})
			for range 2000 {
				require.NoError(p, s.Send(p.ctx, text("x"), nil))
			}
			require.NoError(p, s.Close(p.ctx))
			require.Equal(p, uint64(2000), p.must("GET", "/queues/"+q, nil).(object)["message_count"])
		},
		"a bad message leaves the relay open": func(p *program, q string) {
			p.declare(q, object{"x-max-length": 1, "x-overflow": "reject-publish"})
			relay := p.sender("", nil)
			to := func(address string, change func(*amqp10.Message)) amqp10.DeliveryState {
				m := &amqp10.Message{Value: "x", Properties: &amqp10.MessageProperties{To: &address}}
				if change != nil {
					change(m)
				}
				state, err := p.outcome(relay, m)
				require.NoError(p, err)
				return state
			}
			rejected := func(state amqp10.DeliveryState, condition, part string) {
				p.Helper()
				require.IsType(p, &amqp10.StateRejected{}, state)
				requireCondition(p.T, state.(*amqp10.StateRejected).Error, condition, part)
			}
			require.IsType(p, &amqp10.StateReleased{}, to("/queues/missing", nil))
			require.IsType(p, &amqp10.StateReleased{}, to("/exchanges/amq.direct/nobody", nil))
			rejected(to("/exchanges/missing/key", nil), "amqp:not-found", "no exchange 'missing'")
			rejected(to("", nil), "amqp:invalid-field", "the address is missing")
			rejected(to("/queues/100%", nil), "amqp:invalid-field", "not percent-encoded")
			rejected(to(q, func(m *amqp10.Message) { m.Properties.UserID = []byte("admin") }), "amqp:precondition-failed", "user_id")
			rejected(to(q, func(m *amqp10.Message) { m.Annotations = amqp10.Annotations{"x-opt-deferral-token": "t"} }), "amqp:not-implemented", "deferral")
			for name, value := range (object{"ferry-group": "g", "x-opt-delivery-delay": 5000, "x-opt-delivery-time": "noon"}) {
				rejected(to(q, func(m *amqp10.Message) { m.Annotations = amqp10.Annotations{name: value} }), "amqp:not-implemented", name)
			}
			require.IsType(p, &amqp10.StateAccepted{}, to("/queues/"+q, nil))
			rejected(to("/queues/"+q, nil), "amqp:resource-limit-exceeded", "message limit")
		},
		"a reused ID is no full queue": func(p *program, q string) {
			require.NoError(p, p.node.Conn.CreateQueue(p.ctx, q, client.QueueSettings{Dedup: time.Hour, DedupCapacity: 100}))
			s, id := p.sender(q, nil), object{"x-deduplication-header": "order-7"}
			p.send(s, &amqp10.Message{Value: "one", ApplicationProperties: id})
			state, err := p.outcome(s, &amqp10.Message{Value: "other", ApplicationProperties: id})
			require.NoError(p, err)
			requireCondition(p.T, state.(*amqp10.StateRejected).Error, "amqp:precondition-failed", "ID")
		},
		"a settled bad message closes its link behind the good ones": func(p *program, q string) {
			p.declare(q, nil)
			s := p.sender(q, &amqp10.SenderOptions{SettlementMode: amqp10.SenderSettleModeSettled.Ptr()})
			require.NoError(p, s.Send(p.ctx, text("good"), nil))
			forged := &amqp10.Message{Value: "x", Properties: &amqp10.MessageProperties{UserID: []byte("admin")}}
			var err error
			for err == nil {
				err = s.Send(p.ctx, forged, nil)
			}
			requireCondition(p.T, err, "amqp:precondition-failed", "user_id")
			p.awaitQueue(q, 1, 0)
		},
		"a deleted queue closes its links and no others": func(p *program, q string) {
			p.declare(q, nil)
			s, r := p.sender("/queues/"+q, nil), p.receiver("/queues/"+q, nil)
			p.must("DELETE", "/queues/"+q, nil)
			_, err := p.outcome(s, text("x"))
			requireCondition(p.T, err, "amqp:resource-deleted", q)
			_, err = r.Receive(p.ctx, nil)
			requireCondition(p.T, err, "amqp:resource-deleted", q)
			p.declare(q, nil)
			p.publish(q, "again")
		},
		"a time of delivery holds to the millisecond": func(p *program, q string) {
			p.declare(q, object{"x-queue-type": "quorum"})
			at := time.Now().Truncate(time.Second).Add(time.Hour + 999*time.Millisecond)
			p.send(p.sender(q, nil), &amqp10.Message{Value: "x", Annotations: amqp10.Annotations{"x-opt-delivery-time": at}})
			require.WithinDuration(p, at, p.browse(q)[0].ReadyAt, 100*time.Millisecond)
		},
	})
}

func TestOutcomesOfWorkers(t *testing.T) {
	modify := func(p *program, r *amqp10.Receiver, o amqp10.ModifyMessageOptions) {
		require.NoError(p, r.ModifyMessage(p.ctx, p.receive(r), &o))
	}
	shareNode(t, map[string]func(*program, string){
		"the error text reaches the dead letter": func(p *program, q string) {
			require.NoError(p, p.node.Conn.CreateQueue(p.ctx, q, client.QueueSettings{}))
			p.publish(q, "a", "b")
			r := p.receiver(q, nil)
			require.NoError(p, r.RejectMessage(p.ctx, p.receive(r), &amqp10.Error{Condition: "shop:no-stock", Description: "item 7 is sold out"}))
			modify(p, r, amqp10.ModifyMessageOptions{UndeliverableHere: true, Annotations: amqp10.Annotations{"x-why": "no price", "x-item": 8}})
			p.awaitQueue(q+".dlq", 2, 0)
			letters := p.browse(q + ".dlq")
			require.Equal(p, "shop:no-stock: item 7 is sold out", letters[0].Death.Error)
			require.Equal(p, "x-item: 8, x-why: no price", letters[1].Death.Error)
		},
		"only a failed delivery counts": func(p *program, q string) {
			p.declare(q, object{"x-queue-type": "quorum", "x-delivery-limit": 1})
			p.publish(q, "a")
			r := p.receiver(q, nil)
			for i := range 5 {
				m := p.receive(r)
				require.Equal(p, i == 0, m.Header.FirstAcquirer)
				require.Zero(p, m.Header.DeliveryCount)
				require.NoError(p, r.ReleaseMessage(p.ctx, m))
			}
			modify(p, r, amqp10.ModifyMessageOptions{})
			for i := range uint32(2) {
				m := p.receive(r)
				require.Equal(p, i, m.Header.DeliveryCount)
				require.NoError(p, r.ModifyMessage(p.ctx, m, &amqp10.ModifyMessageOptions{DeliveryFailed: true}))
			}
			p.awaitQueue(q+".dlq", 1, 0)
		},
		"a worker names its delay": func(p *program, q string) {
			p.declare(q, nil)
			p.publish(q, "a")
			at := time.Now().Add(time.Hour)
			modify(p, p.receiver(q, nil), amqp10.ModifyMessageOptions{Annotations: amqp10.Annotations{"x-opt-delivery-time": at.UnixMilli()}})
			p.awaitQueue(q, 0, 0)
			m := p.browse(q)[0]
			require.WithinDuration(p, at, m.ReadyAt, time.Minute)
			require.Zero(p, m.Failures)
		},
		"a delayed retry holds for a released message": func(p *program, q string) {
			p.declare(q, object{"x-queue-type": "quorum", "x-delayed-retry-type": "returned", "x-delayed-retry-min": 3_600_000})
			p.publish(q, "a")
			r := p.receiver(q, nil)
			require.NoError(p, r.ReleaseMessage(p.ctx, p.receive(r)))
			p.awaitQueue(q, 0, 0)
			require.WithinDuration(p, time.Now().Add(time.Hour), p.browse(q)[0].ReadyAt, time.Minute)
		},
		"a detach blames no message, and has returned all": func(p *program, q string) {
			p.declare(q, object{"x-queue-type": "quorum"})
			p.publish(q, "a", "b", "c")
			r := p.receiver(q, &amqp10.ReceiverOptions{Credit: 2})
			p.receive(r)
			require.NoError(p, r.Close(p.ctx))
			for _, m := range p.browse(q) {
				require.Equal(p, client.Ready, m.State)
				require.Zero(p, m.Failures)
				require.Empty(p, m.History)
			}
		},
		"the mode second is answered once the ack is stored": func(p *program, q string) {
			p.declare(q, nil)
			p.publish(q, "a")
			r := p.receiver(q, &amqp10.ReceiverOptions{SettlementMode: amqp10.ReceiverSettleModeSecond.Ptr()})
			require.NoError(p, r.AcceptMessage(p.ctx, p.receive(r)))
			require.Empty(p, p.browse(q))
		},
		"a request does not overtake an outcome": func(p *program, q string) {
			p.declare(q, nil)
			p.publish(q, "a")
			r := p.receiver(q, manual)
			require.NoError(p, r.IssueCredit(1))
			require.NoError(p, r.AcceptMessage(p.ctx, p.receive(r)))
			p.must("GET", "/queues/"+q, nil)
			require.Empty(p, p.browse(q))
		},
		"a job may publish its own ID again": func(p *program, q string) {
			p.declare(q, object{"x-message-deduplication": true})
			s, r := p.sender(q, nil), p.receiver(q, nil)
			job := func(body string) *amqp10.Message {
				return &amqp10.Message{Value: body, ApplicationProperties: object{"x-deduplication-header": "order-7"}}
			}
			p.send(s, job("first"))
			p.send(s, job("duplicate"))
			for _, body := range []string{"second", "third", "fourth"} {
				require.NoError(p, r.AcceptMessage(p.ctx, p.receive(r)))
				p.send(s, job(body))
			}
			require.NoError(p, r.Close(p.ctx))
			p.awaitQueue(q, 1, 0)
		},
		"a consumer timeout returns the messages, and pauses the link": func(p *program, q string) {
			p.declare(q, nil)
			p.publish(q, "a", "b", "c")
			r := p.receiver(q, &amqp10.ReceiverOptions{Credit: -1, Properties: object{"rabbitmq:consumer-timeout": 1}})
			require.NoError(p, r.IssueCredit(2))
			late := p.receive(r)
			p.receive(r)
			p.awaitQueue(q, 3, 0)
			require.NoError(p, r.IssueCredit(1))
			require.Equal(p, uint64(3), p.must("GET", "/queues/"+q, nil).(object)["message_count"])
			all := p.browse(q)
			require.Equal(p, []int{1, 0}, []int{all[0].Failures, all[1].Failures})
			require.NoError(p, r.AcceptMessage(p.ctx, late))
			require.Equal(p, "a", string(p.receive(r).GetData()))
		},
	})
}

func TestCreditOfLinks(t *testing.T) {
	shareNode(t, map[string]func(*program, string){
		"a link without credit keeps no message from others": func(p *program, q string) {
			p.must("PUT", "/queues/"+q, object{"auto_delete": true})
			r := p.receiver(q, manual)
			p.publish(q, "a", "b", "c")
			require.Equal(p, uint64(3), p.must("GET", "/queues/"+q, nil).(object)["message_count"])
			require.NoError(p, r.IssueCredit(1))
			require.NoError(p, r.AcceptMessage(p.ctx, p.receive(r)))
			p.awaitQueue(q, 2, 0)
			m := p.receive(p.receiver(q, nil))
			require.Equal(p, "b", string(m.GetData()))
			require.Zero(p, m.Header.DeliveryCount)
		},
		"a drain gets what the queue has": func(p *program, q string) {
			p.declare(q, nil)
			raw := dialRaw(p.T, p.node, 1<<16, 100) // go-amqp drains only with a credit of 0
			raw.send(attachFrom(0, codec.String(q)))
			for round, count := range []uint32{0, 3, 1} {
				p.publish(q, make([]string, count)...)
				before := raw.received
				raw.flow(100, number(0), number(uint32(10*round)), number(10), nil, yes)
				answer := raw.await(codec.Flow)
				require.Equal(p, count, raw.received-before)
				require.Equal(p, []any{uint32(10*round + 10), uint32(0), true}, []any{answer.Uint(5, 0), answer.Uint(6, 1), answer.Bool(8)})
			}
			p.publish(q, "later")
			p.awaitQueue(q, 1, 4)
		},
		"a closed window keeps no message from others": func(p *program, q string) {
			p.declare(q, nil)
			p.publish(q, "a", "b", "c")
			raw := dialRaw(p.T, p.node, 1<<16, 0)
			raw.send(attachFrom(0, codec.String(q)))
			raw.flow(1, number(0), number(0), number(100))
			raw.await(codec.Transfer)
			p.awaitQueue(q, 2, 1)
			require.Contains(p, string(raw.receive()), string(data("b")))
		},
		"a higher priority is served first": func(p *program, q string) {
			p.declare(q, nil)
			low := p.receiver(q, &amqp10.ReceiverOptions{Credit: 10})
			high := p.receiver(q, &amqp10.ReceiverOptions{Credit: -1, Properties: object{"rabbitmq:priority": int32(5)}})
			require.NoError(p, high.IssueCredit(2))
			require.Eventually(p, func() bool {
				credit := 0
				for c := range p.node.Conn.Consumers(p.ctx, q) {
					credit += c.Prefetch
				}
				return credit == 12
			}, amqptest.Patience, 5*time.Millisecond)
			p.publish(q, "a", "b", "c")
			require.Equal(p, "a b c", string(p.receive(high).GetData())+" "+string(p.receive(high).GetData())+" "+string(p.receive(low).GetData()))
		},
		"settled deliveries are acked": func(p *program, q string) {
			p.declare(q, nil)
			p.publish(q, make([]string, 20)...)
			r := p.receiver(q, &amqp10.ReceiverOptions{Credit: 3, RequestedSenderSettleMode: amqp10.SenderSettleModeSettled.Ptr()})
			for range 20 {
				p.receive(r)
			}
			p.awaitQueue(q, 0, 0)
		},
	})
}

func TestRepliesAndTemporaryQueues(t *testing.T) {
	direct := &amqp10.ReceiverOptions{DynamicAddress: true, SourceCapabilities: []string{"rabbitmq:volatile-queue"}}
	shareNode(t, map[string]func(*program, string){
		"a direct reply from 1.0": func(p *program, q string) {
			p.declare(q, nil)
			replies := p.receiver("", direct)
			require.Contains(p, replies.Address(), "/queues/amq.rabbitmq.reply-to.")
			p.send(p.sender(q, nil), &amqp10.Message{Value: "ping", Properties: &amqp10.MessageProperties{ReplyTo: new(replies.Address())}})
			worker := connect(p.T, p.node, amqp10.ConnOptions{})
			to := worker.receive(worker.receiver(q, nil)).Properties.ReplyTo
			worker.must("GET", *to, nil)
			worker.send(worker.sender("", nil), &amqp10.Message{Value: "pong", Properties: &amqp10.MessageProperties{To: to}})
			require.Equal(p, "pong", p.receive(replies).Value)
			require.NoError(p, replies.Close(p.ctx))
			status, _ := worker.request("GET", *to, nil)
			require.Equal(p, 404, status, "the requester has left")
		},
		"a direct reply from 0-9-1": func(p *program, q string) {
			p.declare(q, nil)
			replies := p.receiver("", direct)
			p.send(p.sender(q, nil), &amqp10.Message{Value: "ping", Properties: &amqp10.MessageProperties{ReplyTo: new(replies.Address()), CorrelationID: "c"}})
			ch := p.node.Channel()
			request, _, err := ch.Get(q, true)
			require.NoError(p, err)
			require.NoError(p, ch.Publish("", request.ReplyTo, false, false, amqp.Publishing{CorrelationId: request.CorrelationId}))
			require.Equal(p, "c", p.receive(replies).Properties.CorrelationID)
		},
		"a dynamic queue ends with its link": func(p *program, _ string) {
			s := p.sender("", &amqp10.SenderOptions{DynamicAddress: true, TargetCapabilities: []string{"temporary-queue"}})
			p.send(s, text("x"))
			p.receive(p.receiver(s.Address(), nil))
			require.NoError(p, s.Close(p.ctx))
			status, _ := p.request("GET", s.Address(), nil)
			require.Equal(p, 404, status)
		},
	})
}

func TestTheManagementLink(t *testing.T) {
	shareNode(t, map[string]func(*program, string){
		"queues": func(p *program, q string) {
			path := "/queues/" + q + "%2F%20%2B"
			got := p.must("PUT", path, object{"durable": true, "arguments": object{"x-queue-type": "quorum", "x-max-length": int32(5)}}).(object)
			node := p.node.Conn.Node()
			require.Equal(p, object{"name": q + "/ +", "vhost": "/", "type": "quorum", "durable": true, "exclusive": false, "auto_delete": false,
				"arguments": object{"x-queue-type": "quorum", "x-max-length": int32(5)}, "leader": node, "replicas": []string{node},
				"message_count": uint64(0), "consumer_count": uint32(0)}, got)
			for _, want := range []int{201, 200} {
				status, _ := p.request("PUT", "/queues/client.gen-7", object{"exclusive": true})
				require.Equal(p, want, status)
			}
			_, locked := connect(p.T, p.node, amqp10.ConnOptions{}).request("PUT", "/queues/client.gen-7", object{"exclusive": true})
			require.Contains(p, locked, "the exclusive property value does not match that of the original declaration")
			p.publish(q+"%2F%20%2B", "a", "b")
			require.Equal(p, object{"message_count": uint64(2)}, p.must("DELETE", path+"/messages", nil))
			require.Equal(p, object{"message_count": uint64(0)}, p.must("DELETE", path, nil))
		},
		"bindings": func(p *program, q string) {
			p.declare(q, nil)
			p.must("PUT", "/exchanges/"+q, object{"type": "headers"})
			for _, colour := range []string{"red", "blue"} {
				p.must("POST", "/bindings", object{"source": q, "destination_queue": q, "binding_key": "a;b+c", "arguments": object{"colour": colour}})
			}
			list := func() []any { return p.must("GET", "/bindings?src="+q+"&dstq="+q+"&key=a;b%2Bc", nil).([]any) }
			bare := "/bindings/src=" + q + ";dstq=" + q + ";key=a%3Bb%2Bc;args="
			status, _ := p.request("DELETE", bare, nil)
			require.Equal(p, 400, status, "it could mean either")
			first := list()[0].(object)
			p.must("DELETE", first["location"].(string), nil)
			require.Len(p, list(), 1)
			s := p.sender("/exchanges/"+q, nil)
			state, err := p.outcome(s, &amqp10.Message{Value: "x", ApplicationProperties: first["arguments"].(object)})
			require.NoError(p, err)
			require.IsType(p, &amqp10.StateReleased{}, state)
			p.send(s, &amqp10.Message{Value: "x", ApplicationProperties: list()[0].(object)["arguments"].(object)})
			p.must("DELETE", bare, nil)
			require.Empty(p, list())
			p.must("DELETE", "/exchanges/"+q, nil)
		},
		"refusals": func(p *program, q string) {
			p.declare(q, nil)
			for _, x := range []struct {
				method, path string
				body         any
				status       int
				part         string
			}{
				{"PUT", "/queues/" + q, object{"arguments": object{"x-max-length": 1}}, 409, "inequivalent"},
				{"PUT", "/queues/" + q, object{"durabel": true}, 400, `"durabel" is unknown`},
				{"PUT", "/queues/" + q, object{"durable": "yes"}, 400, "wrong type"},
				{"PUT", "/queues/" + q, nil, 400, "must be a map"},
				{"PUT", "/queues/", object{}, 400, "lacks a name"},
				{"DELETE", "/queues/", nil, 400, "lacks a name"},
				{"PUT", "/queues/" + strings.Repeat("n", 256), object{}, 400, "at most 255"},
				{"PUT", "/queues/amq.mine", object{}, 403, "reserved"},
				{"GET", "/queues/missing", nil, 404, "no queue 'missing'"},
				{"POST", "/bindings", object{"source": "amq.direct"}, 400, "destination"},
				{"PATCH", "/streams/x", nil, 400, "not supported"},
			} {
				status, answer := p.request(x.method, x.path, x.body)
				require.Equal(p, x.status, status, answer)
				require.Contains(p, answer, x.part)
			}
		},
	})
}

func TestWhatIsNotServedIsRefusedByName(t *testing.T) {
	t.Parallel()
	p := connect(t, amqptest.Start(t), amqp10.ConnOptions{})
	p.declare("q", nil)
	consume := func(address string, o amqp10.ReceiverOptions) error {
		return second(p.session.NewReceiver(p.ctx, address, &o))
	}
	publish := func(address string, o amqp10.SenderOptions) error {
		return second(p.session.NewSender(p.ctx, address, &o))
	}
	selector := []amqp10.LinkFilter{amqp10.NewSelectorFilter("colour = 'red'")}

	requireCondition(t, consume("q", amqp10.ReceiverOptions{Filters: selector}), "amqp:not-implemented", "selector")
	requireCondition(t, consume("q", amqp10.ReceiverOptions{SourceCapabilities: []string{"topic"}}), "amqp:not-implemented", "JMS topics")
	requireCondition(t, consume("/exchanges/amq.topic/a", amqp10.ReceiverOptions{}), "amqp:invalid-field", "not a queue")
	requireCondition(t, consume("missing", amqp10.ReceiverOptions{}), "amqp:not-found", "no queue 'missing'")
	requireCondition(t, consume("q", amqp10.ReceiverOptions{Properties: object{"rabbitmq:priority": "high"}}), "amqp:invalid-field", "integer")
	requireCondition(t, publish("/amq/queue/q", amqp10.SenderOptions{}), "amqp:invalid-field", "use /queues/NAME")
	requireCondition(t, publish("/queues/missing", amqp10.SenderOptions{}), "amqp:not-found", "no queue 'missing'")
	requireCondition(t, publish("/exchanges/missing", amqp10.SenderOptions{}), "amqp:not-found", "no exchange 'missing'")
	requireCondition(t, publish("q", amqp10.SenderOptions{RequestedReceiverSettleMode: amqp10.ReceiverSettleModeSecond.Ptr()}), "amqp:not-implemented", "second")

	p.publish("q", strings.Repeat("x", 1000))
	_, err := p.receiver("q", &amqp10.ReceiverOptions{MaxMessageSize: 500}).Receive(p.ctx, nil)
	requireCondition(t, err, "amqp:link:message-size-exceeded", "max-message-size")
	p.awaitQueue("q", 1, 0)
}
