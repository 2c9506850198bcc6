package console

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
)

// BenchmarkFlowPage writes the page for 10,000 queues behind 100 exchanges.
func BenchmarkFlowPage(b *testing.B) {
	c := &caller{console: &Console{}, sampler: newSampler(&Options{}, "", nil)}
	s, w := &sample{}, &wiring{until: time.Now().Add(time.Hour)}
	for i := range 10_000 {
		name := fmt.Sprintf("q%05d", i)
		s.queues = append(s.queues, status.Queue{QueueInfo: &client.QueueInfo{Name: name, DeadLetter: name + ".dlq"}}, status.Queue{QueueInfo: &client.QueueInfo{Name: name + ".dlq"}})
		w.Bindings = append(w.Bindings, client.BindingInfo{Binding: client.Binding{Source: fmt.Sprint("x", i/100), Destination: name, Key: name}})
	}
	c.sampler.now = s
	c.sampler.wiring.last.Store(w)
	close(c.sampler.tried)
	for b.Loop() {
		r, page := httptest.NewRequest(http.MethodGet, Path+"flow", nil), httptest.NewRecorder()
		v, err := c.flow(r)
		c.show(page, r, v, err)
		require.Contains(b, page.Body.String(), "queue-q00000")
	}
}
