package door

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// takePart is the part of the spare memory that one take may ask for, if that is more than one message.
	takePart = 4
	// overtakersMax limits the takes that run with less memory than they could need.
	overtakersMax = 2
	// messageBytes is about what a taken message needs beside its body and headers.
	messageBytes = 512

	// Polls that wait for longPoll or more end at the next multiple of pollStep. Idle polls then end
	// together, and waking the process for each one would cost more than answering it.
	longPoll = 5 * time.Second
	pollStep = 250 * time.Millisecond
)

var errLoggedOut = &Problem{Status: http.StatusUnauthorized, Code: api.CodeDenied.String(),
	Message: "the login has ended: the user or the token was removed, the token has expired, or the certificate is refused"}

var errExpired = &Problem{Status: http.StatusUnauthorized, Code: api.CodeDenied.String(),
	Message: "the login has ended: the JWT has expired, so send a new one"}

// Take takes messages and gives them to answer, which writes the response. There are none if the wait
// is over or the node stops. The leases go back as unstarted if the caller has left, or answer fails.
// An error means that answer was not called, or is its error.
func (r *Request) Take(c *client.Conn, queue string, o client.TakeOptions, answer func([]client.Taken) error) error {
	if _, err := r.Body(); err != nil { // only behind the body does the server notice that the caller leaves
		return err
	}
	taken, err := r.take(c, queue, o)
	if err != nil {
		return err
	}
	if r.HTTP.Context().Err() != nil {
		err = Problemf(api.CodeTimeout, "the caller has left: nothing was taken")
	} else {
		err = answer(taken)
	}
	if err != nil && len(taken) > 0 {
		giveBack(c, taken)
	}
	return err
}

func (r *Request) take(c *client.Conn, queue string, o client.TakeOptions) ([]client.Taken, error) {
	p := r.port
	o.Wait = inStep(o.Wait)
	ctx, cancel := context.WithTimeout(r.HTTP.Context(), o.Wait+o.Collect+RequestTimeout)
	defer cancel()
	if o.Wait > 0 || o.Collect > 0 {
		most := p.pollsMax()
		defer p.waiting.Add(-1)
		if p.waiting.Add(1) > int64(most) {
			return nil, Problemf(api.CodeLimit, "this node has %d long polls, which is its limit (see --connections and --memory-limit)", most)
		}
	}
	o.Memory = &takeMemory{holding: &r.answer, socket: r.socket, keepLarge: r.KeepLarge, most: min(max(1, o.Max)*api.MaxMessageBytes, api.MaxTakeBytes)}
	end := r.Identity().Expires
	if end != 0 { // the shared connection may have a later JWT
		defer time.AfterFunc(time.Until(time.Unix(end, 0)), cancel).Stop()
	}
	// To cancel a take that is on its way would strand its messages, because the node may stop before they are back.
	taken, err := c.Internal().TakeUntil(ctx, p.stopping.Done(), queue, o)
	if end != 0 && time.Now().Unix() >= end && (errors.Is(err, context.Canceled) || errors.Is(err, client.ErrClosed)) {
		return nil, errExpired
	}
	if p.stopping.Err() == nil && errors.Is(err, client.ErrClosed) && !errors.Is(err, client.ErrUnknownOutcome) {
		return nil, errLoggedOut // the pool closes a connection that is in use for no other reason
	}
	return taken, err
}

// pollsMax returns the limit of long polls. The other connections are for the publishes that the polls wait for,
// and for their acks.
func (p *Port) pollsMax() int {
	most := int(min(int64(p.o.Connections), p.o.Budget.Connections.Limit()/socketBytes))
	return most - max(1, most/8)
}

// inStep lengthens a long wait so that it ends with those of other polls.
func inStep(wait time.Duration) time.Duration {
	if wait < longPoll {
		return wait
	}
	return time.Until(time.Now().Add(wait + pollStep).Truncate(pollStep))
}

// takeMemory implements client.TakeMemory.
type takeMemory struct {
	*holding
	socket       *socket
	keepLarge    func(bytes int)
	overtakes    bool // it has an element of Port.overtakers
	most         int  // bytes that the take could get
	sum, largest int  // of the small messages so far
}

// Reserve takes memory for at least one message, because the first one may have any size. The broker
// reserves for a large one.
func (m *takeMemory) Reserve(ctx context.Context) (int, error) {
	bytes := min(max(m.port.o.Budget.Deliveries.Spare()/takePart, api.MaxMessageBytes), m.most)
	switch {
	case m.account.Take(bytes):
		m.add(bytes)
		return bytes, nil
	case m.sum > 0: // takes that collect would wait for each other
		return 0, errNoMemory
	case m.socket.lastTake > 0 && m.socket.lastTake <= budget.SmallBytes && m.joinOvertakers():
		return budget.SmallBytes, m.overtake(ctx)
	}
	err := m.grow(ctx, bytes)
	if err != nil && m.socket.lastTake == 0 && m.joinOvertakers() { // busy AMQP workers can hold the pool for longer
		return budget.SmallBytes, m.overtake(ctx)
	}
	return bytes, err
}

func (m *takeMemory) joinOvertakers() bool {
	select {
	case m.port.overtakers <- struct{}{}:
		return true
	default:
		return false
	}
}

// overtake reserves only for small messages, so that their consumer does not wait behind all those of large ones.
func (m *takeMemory) overtake(ctx context.Context) error {
	err := m.grow(ctx, budget.SmallBytes)
	if m.overtakes = err == nil; !m.overtakes {
		<-m.port.overtakers
	}
	return err
}

// Keep counts the largest message twice, because the doors encode one message at a time.
func (m *takeMemory) Keep(taken []client.Taken) {
	for i := range taken {
		if size := sizeOf(&taken[i]); len(taken[i].Body) > api.MaxMessageBytes {
			m.keepLarge(size)
		} else {
			m.sum, m.largest = m.sum+size, max(m.largest, size)
		}
	}
	m.set(m.sum + m.largest)
	if m.sum > 0 {
		m.socket.lastTake = m.bytes
	}
	if m.overtakes {
		m.overtakes = false
		<-m.port.overtakers
	}
}

func sizeOf(m *client.Taken) int {
	bytes := messageBytes + len(m.Body)
	for name, values := range m.Header {
		for _, value := range values {
			bytes += len(name) + len(value)
		}
	}
	return bytes
}

// giveBack returns leases without a failure. If that fails, they run out. The broker refuses it if another
// request has got the same leases by their attempt ID.
func giveBack(c *client.Conn, taken []client.Taken) {
	items := make([]client.Settlement, len(taken))
	for i := range taken {
		items[i] = taken[i].Handle.Return()
	}
	_, _ = c.Settle(context.Background(), items...)
}
