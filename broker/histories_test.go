package broker

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
)

// Machine version 7 has no bound for histories. Here they take 60 % of the memory, which is above the alarm.
func TestOldHistoriesHoldOnlyTheirOwnQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const memory, letters = 2_000_000, 112
		ctx := t.Context()
		s := newStage(t, 7, func(o *Options) { o.BacklogLimit = memory / budget.MessagesPart })
		conn := s.dial(s.a)
		fail := func(queue string, messages int) {
			require.NoError(t, conn.CreateQueue(ctx, queue, client.QueueSettings{}))
			_, err := conn.PublishBatch(ctx, queue, make([]client.Message, messages))
			require.NoError(t, err)
			for range 10 {
				taken, err := conn.Take(ctx, queue, client.TakeOptions{Max: messages})
				require.NoError(t, err)
				require.Len(t, taken, messages)
				var nacks []client.Settlement
				for _, m := range taken {
					nacks = append(nacks, m.Handle.Nack(client.WithError(strings.Repeat("x", 1000)), client.WithDelay(time.Millisecond)))
				}
				_, err = conn.Settle(ctx, nacks...)
				require.NoError(t, err)
				time.Sleep(time.Second)
			}
		}
		publish := func(queue string) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := s.dial(s.a).Publish(ctx, queue, client.Message{})
			return err
		}
		fail("other", 3)
		_, err := conn.PublishBatch(ctx, "other", make([]client.Message, 1000))
		require.NoError(t, err)
		fail("failing", letters)

		require.Empty(t, s.a.Alarms(0))
		require.NoError(t, publish("other"))
		require.Error(t, publish("failing"))
		require.Len(t, s.a.HeldQueues(0), 1)
		_, err = conn.PurgeQueue(ctx, "failing.dlq")
		require.NoError(t, err)
		require.NoError(t, publish("failing"))
	})
}
