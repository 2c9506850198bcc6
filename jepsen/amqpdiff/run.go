package amqpdiff

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	observer = -1              // the client that reads the counts of queues
	runTime  = 5 * time.Minute // then sockets are closed, so that no call hangs
)

// run is a program that runs on one broker.
type run struct {
	Broker
	prefix    string // of its names in the broker
	clients   map[int]*client
	queues    map[string]amqp.Table // with their arguments
	exchanges []string
	err       error // the first failure to connect or inspect
	listeners sync.WaitGroup
	inspected View // by awaitIdle
	stopped   bool // a breaker has opened

	mu   sync.Mutex // also guards unacked and consumers of the clients
	at   int        // number of the step
	view View
}

// client is a channel. A step replaces a closed one.
type client struct {
	*amqp.Channel
	name   string
	socket net.Conn
	conn   *amqp.Connection

	inTx, confirms bool
	prefetch       int // for the next consumer

	unacked, uncommitted []message
	consumers            map[string]string // their queues by tag
	prefetches           map[string]int    // of the consumers; 0: no limit
}

// message is an unacked message.
type message struct {
	at       int
	queue    string
	consumer string // "" after a get
	tag      uint64
}

func newRun(b Broker) *run {
	return &run{Broker: b, prefix: rand.Text()[:8] + "-", clients: map[int]*client{}, queues: map[string]amqp.Table{}, inspected: View{}, view: View{}}
}

func (r *run) locked(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *run) note(source, format string, args ...any) {
	event := strings.ReplaceAll(fmt.Sprintf(format, args...), r.prefix, "")
	r.locked(func() { r.view[source] = append(r.view[source], event) })
}

func listen[T any](r *run, events <-chan T, handle func(T)) {
	r.listeners.Go(func() {
		for e := range events {
			handle(e)
		}
	})
}

// client returns a client with an open channel, or nil if the run has failed.
func (r *run) client(n int) *client {
	old := r.clients[n]
	if r.err != nil {
		return nil
	} else if old != nil && !old.IsClosed() {
		return old
	}
	c := &client{name: fmt.Sprint("client ", n), consumers: map[string]string{}, prefetches: map[string]int{}}
	if old != nil && !old.conn.IsClosed() {
		c.socket, c.conn = old.socket, old.conn
	} else if r.err = r.connect(c); r.err != nil {
		return nil
	}
	if c.Channel, r.err = c.conn.Channel(); r.err != nil {
		_ = c.socket.Close()
		return nil
	}
	r.clients[n] = c
	if n != observer {
		r.watch(c)
	}
	return c
}

func (r *run) connect(c *client) (err error) {
	if c.socket, err = r.Dial(); err != nil {
		return err
	}
	time.AfterFunc(runTime, func() { _ = c.socket.Close() })
	login := &amqp.PlainAuth{Username: "guest", Password: "guest"}
	c.conn, err = amqp.Open(c.socket, amqp.Config{SASL: []amqp.Authentication{login}, Vhost: "/", Locale: "en_US"})
	return err
}

// watch notes the methods that the broker sends on its own account.
func (r *run) watch(c *client) {
	listen(r, c.NotifyClose(make(chan *amqp.Error, 1)), func(e *amqp.Error) {
		if e.Server {
			r.note("errors of "+c.name, "%d", e.Code)
		}
	})
	listen(r, c.NotifyPublish(make(chan amqp.Confirmation)), func(a amqp.Confirmation) { r.note("confirms of "+c.name, "%v", a) })
	listen(r, c.NotifyReturn(make(chan amqp.Return)), func(m amqp.Return) { r.note("returns of "+c.name, "%s %d", m.Body, m.ReplyCode) })
	listen(r, c.NotifyCancel(make(chan string)), func(tag string) {
		r.locked(func() { delete(c.consumers, tag) })
		r.note("end of consumer "+tag, "cancelled")
	})
}

// step runs a step with its fault, and begins its view.
func (r *run) step(s Step) {
	r.locked(func() { r.at, r.view = r.at+1, View{} })
	c := r.client(s.Client)
	if c == nil || (s.Unmixed && r.holdsMixed(c)) {
		return
	}
	do := func() {
		if r.call(c, r.named(s)) != nil {
			r.note(c.name, "failed")
		} else {
			c.roundTrip()
		}
	}
	if s.Fault != (Fault{}) && r.Disturb != nil {
		r.Disturb(s.Fault, do)
	} else {
		do()
	}
	r.awaitIdle()
}

// roundTrip waits until the broker has read what the client has sent.
func (c *client) roundTrip() {
	if !c.IsClosed() {
		_ = c.ExchangeDeclarePassive("amq.direct", "direct", true, false, false, false, nil) // watch notes an error
	}
}

func (r *run) holdsMixed(c *client) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	leased := slices.Concat(c.unacked, c.uncommitted)
	return slices.ContainsFunc(leased, func(a message) bool {
		return slices.ContainsFunc(leased, func(b message) bool { return a.queue == b.queue && a.consumer != b.consumer })
	})
}

// named returns a step with the names that its queues and exchanges have in the broker.
func (r *run) named(s Step) Step {
	s.Queue, s.To, s.Table = r.prefix+s.Queue, r.prefix+s.To, maps.Clone(s.Table)
	if s.Exchange == "" {
		s.Key = r.prefix + s.Key
	} else {
		s.Exchange = r.prefix + s.Exchange
	}
	for _, key := range []string{"alternate-exchange", "x-dead-letter-routing-key"} {
		if name, ok := s.Table[key].(string); ok {
			s.Table[key] = r.prefix + name
		}
	}
	return s
}

func (r *run) call(c *client, s Step) (err error) {
	counted := func(messages int, err error) error {
		r.note(c.name, "%d messages", messages)
		return err
	}
	if (s.Op == "close" || s.Op == "disconnect") && r.mustCrash(c) {
		s.Op = "crash"
	}
	switch s.Op {
	case "repeat":
		return r.repeat(s)
	case "declare", "passive":
		return r.redeclare(c, s)
	case "work":
		return r.work(c, s)
	case "pause":
		r.awaitIdle()
		r.locked(func() { r.at++ })
		return nil
	case "queue":
		if _, err = c.QueueDeclare(s.Queue, true, s.AutoDelete, false, false, s.Table); err == nil {
			r.queues[s.Queue] = s.Table
		}
		return err
	case "exchange":
		r.exchanges = append(r.exchanges, s.Exchange)
		return c.ExchangeDeclare(s.Exchange, s.Type, true, false, false, false, s.Table)
	case "bind":
		return c.QueueBind(s.Queue, s.Key, s.Exchange, false, s.Table)
	case "unbind":
		return c.QueueUnbind(s.Queue, s.Key, s.Exchange, s.Table)
	case "bind-exchange":
		return c.ExchangeBind(s.To, s.Key, s.Exchange, false, s.Table)
	case "unbind-exchange":
		return c.ExchangeUnbind(s.To, s.Key, s.Exchange, false, s.Table)
	case "purge":
		return counted(c.QueuePurge(s.Queue, false))
	case "delete":
		return counted(c.QueueDelete(s.Queue, s.IfUnused, s.IfEmpty, false))
	case "qos":
		c.prefetch = s.Count
		return c.Qos(s.Count, 0, false)
	case "confirm":
		c.confirms = true
		return c.Confirm(false)
	case "tx":
		c.inTx = true
		return c.Tx()
	case "commit", "rollback":
		return r.endTx(c, s.Op == "commit")
	case "publish":
		for i := range s.Count { // watch notes an error, which arrives at any time
			m := amqp.Publishing{Body: fmt.Appendf(nil, "%s.%d", s.Label, i), Headers: s.Table, Priority: s.Priority}
			_ = c.Publish(s.Exchange, s.Key, s.Mandatory, false, m)
		}
		return nil
	case "get":
		d, found, err := c.Get(s.Queue, s.NoAck)
		if found {
			r.receive(c, &d, s)
		}
		return err
	case "consume":
		return r.consume(c, s)
	case "cancel":
		return r.cancel(c, s.Pick)
	case "ack", "nack", "reject":
		return r.settle(c, s)
	case "recover":
		r.locked(func() { c.unacked = nil })
		//lint:ignore SA1019 programs still send it
		return c.Recover(true)
	case "close":
		return c.Close()
	case "disconnect":
		return c.conn.Close()
	case "crash":
		closed := c.NotifyClose(make(chan *amqp.Error, 1))
		err = c.socket.Close()
		<-closed
		return err
	}
	panic("unknown step " + s.Op)
}

// consume starts a consumer, unless it would compete with another: AMQP leaves open which gets a message.
func (r *run) consume(c *client, s Step) error {
	competes := false
	r.locked(func() {
		for _, other := range r.clients {
			if !other.IsClosed() && (other == c || r.queues[s.Queue][single] == nil) {
				competes = competes || slices.Contains(slices.Collect(maps.Values(other.consumers)), s.Queue)
			}
		}
	})
	if competes {
		return nil
	}
	deliveries, err := c.Consume(s.Queue, s.Label, s.NoAck, s.Exclusive, false, false, nil)
	if err == nil {
		r.locked(func() { c.consumers[s.Label] = s.Queue })
		if !s.NoAck {
			c.prefetches[s.Label] = c.prefetch
		}
		listen(r, deliveries, func(d amqp.Delivery) { r.receive(c, &d, s) })
	}
	return err
}

func (r *run) cancel(c *client, pick int) error {
	tag := ""
	r.locked(func() {
		if tags := slices.Sorted(maps.Keys(c.consumers)); len(tags) > 0 {
			tag = tags[pick%len(tags)]
			delete(c.consumers, tag)
		}
	})
	return c.Cancel(cmp.Or(tag, "unknown"), false)
}

func (r *run) receive(c *client, d *amqp.Delivery, from Step) {
	event := fmt.Sprintf("%s %s/%s", d.Body, d.Exchange, d.RoutingKey)
	if d.Redelivered {
		event += " again"
	}
	if reason, dead := d.Headers["x-first-death-reason"]; dead {
		event += fmt.Sprint(" ", reason)
	}
	if r.Inspect != nil {
		event += details(d)
	}
	r.note("messages of "+cmp.Or(d.ConsumerTag, c.name), "%s", event)
	if !from.NoAck {
		r.locked(func() {
			c.unacked = append(c.unacked, message{r.at, from.Queue, d.ConsumerTag, d.DeliveryTag})
		})
	}
}

func (r *run) settle(c *client, s Step) error {
	var tag uint64
	r.locked(func() { tag = c.take(s.Pick, s.Multiple) })
	return c.settle(tag, s)
}

func (c *client) settle(tag uint64, s Step) error {
	switch {
	case tag == 0:
		return nil
	case s.Op == "ack":
		return c.Ack(tag, s.Multiple)
	case s.Op == "nack":
		return c.Nack(tag, s.Multiple, s.Requeue)
	}
	return c.Reject(tag, s.Requeue)
}

// take removes unacked messages, and returns the tag that settles them, or 0. It takes the same messages on
// every broker, although the tags that two consumers get in one step have no fixed order.
func (c *client) take(pick int, multiple bool) uint64 {
	if len(c.unacked) == 0 {
		return 0
	}
	slices.SortFunc(c.unacked, func(a, b message) int {
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.consumer, b.consumer), cmp.Compare(a.tag, b.tag))
	})
	last := c.unacked[pick%len(c.unacked)]
	for _, m := range c.unacked {
		if multiple && m.at == last.at && m.tag > last.tag {
			last = m
		}
	}
	c.remove(func(m message) bool { return m == last || (multiple && m.tag < last.tag) })
	return last.tag
}

func (c *client) remove(settled func(message) bool) {
	c.unacked = slices.DeleteFunc(c.unacked, func(m message) bool {
		taken := settled(m)
		if taken && c.inTx {
			c.uncommitted = append(c.uncommitted, m)
		}
		return taken
	})
}

func (r *run) endTx(c *client, commit bool) error {
	settled := c.uncommitted
	c.uncommitted = nil
	switch {
	case !c.inTx:
		return nil
	case commit:
		return c.TxCommit()
	}
	r.locked(func() { c.unacked = append(c.unacked, settled...) })
	return c.TxRollback()
}

// look returns the events of the step so far, and the counts of all queues.
func (r *run) look() View {
	if r.stopped {
		return View{"breaker": {"open"}}
	}
	view := View{}
	maps.Copy(view, r.inspected)
	for name, arguments := range r.queues {
		c := r.client(observer)
		if c == nil {
			break
		}
		q, err := c.QueueDeclarePassive(name, true, false, false, false, nil)
		state := fmt.Sprint(q.Messages, " ready")
		if e, failed := errors.AsType[*amqp.Error](err); failed {
			state = fmt.Sprint(e.Code)
		} else if arguments["x-queue-type"] == nil { // a quorum queue of RabbitMQ 3 counts gets as consumers
			state += fmt.Sprintf(", %d consumers", q.Consumers)
		}
		view["queue "+strings.TrimPrefix(name, r.prefix)] = []string{state}
	}
	r.locked(func() { maps.Copy(view, r.view) })
	return view
}

// end deletes the queues and exchanges, and closes all clients.
func (r *run) end() error {
	if c := r.client(observer); c != nil {
		for name := range r.queues {
			_, err := c.QueueDelete(name, false, false, false)
			r.err = errors.Join(r.err, err)
		}
		for _, name := range r.exchanges {
			r.err = errors.Join(r.err, c.ExchangeDelete(name, false, false))
		}
	}
	for _, c := range r.clients {
		_ = c.conn.Close() // the program may have closed it
	}
	r.listeners.Wait()
	return r.err
}
