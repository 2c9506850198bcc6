//go:build linux && e2e

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// requestEach: one in this number of requests is slow, and one goes to a queue
// without consumers.
const requestEach = 25

// requestReplyUnderKills tests requesters and responders; some responses are held
// back until a leader has died. Each request is processed once and gets the response
// of that processing.
func requestReplyUnderKills(s *scene) {
	const queue, unserved = "request", "request-unserved"
	s.createQueue(queue, client.QueueSettings{})
	s.createQueue(unserved, client.QueueSettings{})
	s.begins()
	x := &exchange{done: map[string][]string{}, responses: map[string][]string{}}
	for i := range 3 {
		c := s.connect(i)
		k, err := c.Respond(s.ctx, queue, func(ctx context.Context, d *client.Delivery) (client.Message, error) {
			answer := x.carryOut(string(d.Body))
			if d.Header.Get("slow") != "" {
				s.outlastLeader(ctx)
			}
			return client.Message{Body: []byte(answer)}, nil
		}, client.WithConcurrency(8), client.WithPrefetch(8))
		require.NoError(s.t, err)
		s.endWith(c, k)
	}

	var again, refused, outlasted atomic.Int64
	var asking sync.WaitGroup
	for p := range 4 {
		// A client that waits for a slow response when a leader dies sends no
		// request at that time. The other clients send enough requests that one is
		// always in progress.
		slow, pace := p >= 2, 200.0
		if slow {
			pace = 30
		}
		c := s.connect(p, client.WithAnswerFunc(func(a client.Answer) {
			if a.Op == "request" && a.Sends > 1 {
				again.Add(1)
			}
		}))
		asking.Go(func() {
			for i := range s.work(pace, func() bool { return again.Load() > 0 && outlasted.Load() > 0 }) {
				m := client.Message{Body: fmt.Appendf(nil, "%d-%d", p, i)}
				before := s.failovers()
				if slow && i%requestEach == 0 {
					m.Header = client.Header{"slow": {"yes"}}
				}
				response, err := c.Request(s.ctx, queue, m, client.WithRequestDeadline(time.Minute))
				for errors.Is(err, client.ErrNoResponders) { // responders attach again to a new leader; the request was not stored, so repeat it
					refused.Add(1)
					response, err = c.Request(s.ctx, queue, m, client.WithRequestDeadline(time.Minute))
				}
				if err != nil {
					s.t.Errorf("request %s: %v", m.Body, err)
					return
				}
				x.answered(string(m.Body), string(response.Body))
				if m.Header != nil && s.failovers() > before {
					outlasted.Add(1)
				}
				if i%requestEach == 0 {
					if _, err := c.Request(s.ctx, unserved, m); !errors.Is(err, client.ErrNoResponders) {
						s.t.Errorf("request to a queue without consumers: %v", err)
					}
				}
			}
		})
	}
	asking.Wait()
	s.awaitEmpty(queue)
	s.stopConsumers()
	require.Empty(s.t, few(x.wrong()))
	q := s.queue(queue)
	require.EqualValues(s.t, len(x.responses), q.Published)
	require.EqualValues(s.t, len(x.responses), q.Acked)
	require.Zero(s.t, q.Dead+q.Expired)
	require.Zero(s.t, s.queue(unserved).Published, "stored requests without a consumer")
	s.finished("%d requests, each carried out and answered once; %d asked again, %d outlasted a leader, %d found no responder at first",
		len(x.responses), again.Load(), outlasted.Load(), refused.Load())
}

// outlastLeader waits until the current leader has been killed and another node
// leads.
func (s *scene) outlastLeader(ctx context.Context) {
	kills := s.killer.toll().kills
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		if s.killer.toll().failovers > kills {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// exchange records the requests, and the responses sent and received.
type exchange struct {
	mu        sync.Mutex
	n         int
	done      map[string][]string // responses sent, by request
	responses map[string][]string // responses received, by request
}

// carryOut processes a request. Every response is different.
func (x *exchange) carryOut(request string) (answer string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.n++
	answer = fmt.Sprintf("%s done as number %d", request, x.n)
	x.done[request] = append(x.done[request], answer)
	return answer
}

func (x *exchange) answered(request, answer string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.responses[request] = append(x.responses[request], answer)
}

// wrong returns the requests that were not processed exactly once, or got another
// response.
func (x *exchange) wrong() (wrong []string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for request, answers := range x.responses {
		switch done := x.done[request]; {
		case len(done) != 1 || len(answers) != 1:
			wrong = append(wrong, fmt.Sprintf("%s was carried out %d times and answered %d times", request, len(done), len(answers)))
		case done[0] != answers[0]:
			wrong = append(wrong, fmt.Sprintf("%s got %q", request, answers[0]))
		}
	}
	for request := range x.done {
		if x.responses[request] == nil {
			wrong = append(wrong, request+" was carried out and not answered")
		}
	}
	return wrong
}

func TestExchangeFindsWrongAnswers(t *testing.T) {
	x := &exchange{done: map[string][]string{}, responses: map[string][]string{}}
	x.answered("a", x.carryOut("a"))
	require.Empty(t, x.wrong())
	x.answered("b", "b done as number 1")
	require.Equal(t, []string{"b was carried out 0 times and answered 1 times"}, x.wrong())
	x.carryOut("b")
	require.Equal(t, []string{`b got "b done as number 1"`}, x.wrong())
	x.responses["b"] = []string{x.carryOut("b")}
	require.Equal(t, []string{"b was carried out 2 times and answered 1 times"}, x.wrong())
	delete(x.responses, "b")
	require.Equal(t, []string{"b was carried out and not answered"}, x.wrong())
}
