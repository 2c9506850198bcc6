package finding_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/finding"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/ferrytest"
)

// Reading the letters of all queues at once made so much garbage that a small node raised its memory alarm.
func TestQueuesWithManyNewDeadLettersAreReadInTurn(t *testing.T) {
	conn, ctx := ferrytest.Start(t).Conn, t.Context()
	kill := func(queue string, n int) {
		_, err := conn.CreateQueueWithOptions(ctx, queue, client.QueueSettings{}, client.QueueOptions{MaxReady: new(uint64)})
		require.NoError(t, err)
		_, err = conn.PublishBatch(ctx, queue, make([]client.Message, n))
		require.NoError(t, err)
	}
	var finder finding.Finder
	var last []status.Queue
	at := time.Now()
	details := func() map[string]string {
		at = at.Add(5 * time.Second)
		s := &finding.Sample{At: at, MayLook: func(string) bool { return true }, Grown: func(string) float32 { return 0 }}
		for q, err := range conn.Queues(ctx, "") {
			require.NoError(t, err)
			before := &client.QueueInfo{}
			if old := status.Find(last, q.Name); old != nil {
				before = old.QueueInfo
			}
			finder.Note(&q, before, at)
			s.Queues = append(s.Queues, status.Queue{QueueInfo: &q})
		}
		last = s.Queues
		found := map[string]string{}
		for _, f := range finder.Find(ctx, conn, s) {
			if strings.HasPrefix(f.Detail, "The last one is") {
				found[f.Key] = f.Detail
			}
		}
		return found
	}

	large := []string{"a", "b", "c"}
	for _, queue := range large {
		kill(queue, 1000)
	}
	for i := range large {
		require.Len(t, details(), i+1)
	}

	kill("small", 1)
	first := details()["dead small.dlq"]
	require.NotEmpty(t, first)
	kill("small", 1)
	require.NotEqual(t, first, details()["dead small.dlq"], "a few letters are read for each sample")
}
