package amqp

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"sync"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/manage"
)

// RabbitMQ's clients declare on two links with the same name and the address /management. One has their requests, and the
// other the responses.

// serve answers a request. It is a step of its link.
func (l *link) serve(m arrival, payload []byte) {
	c := l.conn
	outcome := errDiscarded
	if !l.failed() {
		outcome = l.respond(payload)
	}
	c.mu.Lock()
	failure := l.answer([]arrival{m}, outcome)
	c.mu.Unlock()
	if failure != nil {
		l.Fail(failure, 0)
	}
}

// respond returns an error if the request can get no response.
func (l *link) respond(payload []byte) error {
	c, to := l.conn, l.partner()
	if to == nil {
		return frame.Errorf(frame.PreconditionFailed, "attach a receiver with the name %.64q to %s before the first request", l.name, managementAddress)
	}
	s, err := sections.Split(payload)
	request := amqp10.FieldsOf(s.Properties)
	section, _, _ := amqp10.Cut(s.Body)
	_, body := section.Described()
	method, target := request.Text(sections.FieldSubject), request.Text(sections.FieldTo)
	if err := cmp.Or(err, request.Err, section.Check()); err != nil {
		return err
	}
	c.awaitSettles()
	server := manage.Server{Queues: l.queues, Renew: c.renewOrFail, Holds: c.holds}
	status, answer, err := server.Serve(c.shared.Context, method, target, body)
	if err != nil {
		e := errorOf10(err)
		if endsConnection(e) || c.failure.Load() != nil {
			return e
		}
		status, answer = conditions[e.Code].status, amqp10.String(description(e))
		if method != "GET" { // libraries show only the status
			c.logClient("AMQP request refused: " + description(e))
		}
	}
	response := amqp10.Properties.Append(nil, nil, nil, nil, amqp10.String(strconv.Itoa(status)), nil, request.Items[sections.FieldMessageID])
	response = append(amqp10.ApplicationProperties.AppendDescriptor(response), amqp10.Map(amqp10.String("http:response"), amqp10.String("1.1"))...)
	response = answer.AppendTo(amqp10.AMQPValue.AppendDescriptor(response))
	c.changes.await(c.ending, func() bool { return to.send(&outgoing{head: response}) || to.isClosing() || l.isClosing() })
	return nil
}

// partner returns the link for the responses, or nil.
func (l *link) partner() *link {
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	for _, other := range l.session.links {
		if other.role == getsResponses && other.name == l.name {
			return other
		}
	}
	return nil
}

// renewOrFail closes the connection if a new secret is refused, as in 0-9-1.
func (c *wire10) renewOrFail(secret string) error {
	err := c.updateSecret(secret)
	if err != nil {
		c.fail(errorOf10(err), 0)
	}
	return err
}

// awaitSettles waits until the cluster has the client's earlier outcomes. A count or a purge must not overtake them.
func (c *wire10) awaitSettles() {
	c.mu.Lock()
	links := slices.Collect(maps.Keys(c.settling))
	clear(c.settling)
	c.mu.Unlock()
	var all sync.WaitGroup
	for _, l := range links {
		all.Add(1)
		l.submit(func() {
			defer all.Done()
			_ = l.channel.Flush(c.shared.Context) // the connection is closing
		})
	}
	all.Wait()
}
