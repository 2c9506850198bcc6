package broker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestWithoutRetryBusyAFullQueueIsReportedAtOnce(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		ctx, conn := t.Context(), s.dial(s.a, client.WithoutRetryBusy())
		require.NoError(t, conn.CreateQueue(ctx, "q", client.QueueSettings{MaxBytes: 1000}))
		began := time.Now()

		results, err := conn.PublishBatch(ctx, "q", []client.Message{{Body: make([]byte, 600)}, {Body: make([]byte, 600)}, {Body: []byte("fits")}})
		require.NoError(t, err)
		require.NoError(t, results[0].Err)
		require.ErrorIs(t, results[1].Err, client.ErrQueueFull)
		require.NoError(t, results[2].Err)

		_, err = conn.Publish(ctx, "q", client.Message{Body: make([]byte, 600)})
		require.ErrorIs(t, err, client.ErrQueueFull)

		tx := conn.NewTx()
		tx.Publish("q", client.Message{Body: make([]byte, 600)})
		_, err = tx.Commit(ctx)
		require.ErrorIs(t, err, client.ErrQueueFull)
		require.Less(t, time.Since(began), 20*commitTime)
	})
}
