package load

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestWorkloadsOfTheDoors(t *testing.T) {
	t.Parallel()
	node := doortest.Start(t)
	o := Options{URL: "ferry://" + node.Config.Listen, Connections: 1, Count: 3}
	queues := func() (all, polled int) {
		for q, err := range node.Conn.Queues(t.Context(), "") {
			require.NoError(t, err)
			all++
			if q.Polled {
				polled++
			}
		}
		return all, polled
	}
	for way, copies := range map[string]int{ByClient: 1, ByHTTP: 1, BySQS: 1, BySNS: Subscribers} {
		r, err := RunBatches(t.Context(), o, way, node.URL)
		require.NoError(t, err, way)
		assert.EqualValues(t, 3*BatchSize*copies, r.Total, way)
	}

	var polled []int
	note := func() error {
		_, n := queues()
		polled = append(polled, n)
		return nil
	}
	polls := Polls{Count: 6, Queues: 2, Wait: time.Minute, APIs: []string{node.URL}}
	require.NoError(t, polls.Run(t.Context(), o, note, note))
	assert.Equal(t, []int{0, 2}, polled)
	polls.APIs[0] += "/elsewhere"
	assert.Error(t, polls.Run(t.Context(), o, note, note), "a refused poll is no idle one")

	left, _ := queues()
	assert.Zero(t, left)
}
