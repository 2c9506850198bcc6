package door

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// takeBytesMin is what a take may ask for even if the port's memory is nearly used up.
	takeBytesMin = 1 << 20
	// answerCopies is how often the messages of a take are in memory: as they came, and encoded.
	answerCopies = 2
	// messageBytes is about what a taken message needs beside its body and headers.
	messageBytes = 512

	// Polls that wait for longPoll or more end at the next multiple of pollStep. Idle polls then end
	// together, and waking the process for each one would cost more than answering it.
	longPoll = 5 * time.Second
	pollStep = 250 * time.Millisecond
)

var errLoggedOut = &Problem{Status: http.StatusUnauthorized, Code: api.CodeDenied.String(),
	Message: "the login has ended: the user or the token was removed, the token has expired, or the certificate is refused"}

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
	} else if err = r.Reserve(answerCopies * sizeOf(taken)); err == nil {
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
		// The other connections are for the publishes that the takes wait for, and for their acks.
		most := p.o.Connections - max(1, p.o.Connections/8)
		defer p.waiting.Add(-1)
		if p.waiting.Add(1) > int64(most) {
			return nil, Problemf(api.CodeLimit, "this node has %d long polls, which is its limit (see --connections)", most)
		}
		defer context.AfterFunc(p.stopping, cancel)()
	}
	o.MaxBytes = min(max(p.memory.free()/answerCopies, takeBytesMin), MaxBodyBytes)
	taken, err := c.Take(ctx, queue, o)
	if p.stopping.Err() != nil && errors.Is(err, context.Canceled) {
		return nil, nil // the client returns any leases that it still gets
	}
	if p.stopping.Err() == nil && errors.Is(err, client.ErrClosed) && !errors.Is(err, client.ErrUnknownOutcome) {
		return nil, errLoggedOut // the pool closes a connection that is in use for no other reason
	}
	return taken, err
}

// inStep lengthens a long wait so that it ends with those of other polls.
func inStep(wait time.Duration) time.Duration {
	if wait < longPoll {
		return wait
	}
	return time.Until(time.Now().Add(wait + pollStep).Truncate(pollStep))
}

func sizeOf(taken []client.Taken) (bytes int) {
	for i := range taken {
		bytes += messageBytes + len(taken[i].Body)
		for name, values := range taken[i].Header {
			for _, value := range values {
				bytes += len(name) + len(value)
			}
		}
	}
	return bytes
}

// giveBack returns leases without a failure. If that fails, they run out.
func giveBack(c *client.Conn, taken []client.Taken) {
	items := make([]client.Settlement, len(taken))
	for i := range taken {
		items[i] = taken[i].Handle.Return()
	}
	_, _ = c.Settle(context.Background(), items...)
}
