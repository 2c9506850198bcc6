package broker

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Machine version 7 has no bound for histories. Here they take 60 % of the memory, which is above the alarm.
func TestOldHistoriesHoldOnlyTheirOwnQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const memory, letters = 2_000_000, 112
		old := newOldData(t, 7)
		fail := func(queue string, messages int) {
			old.create(queue, api.QueueSettings{}, api.QueueOptions{})
			old.publish(queue, messages)
			for range 10 {
				nacks := old.apply(&command.Take{OpHeader: old.header(), Queue: queue, Consumer: 1, MaxMessages: uint32(messages), QueueLease: true})
				require.Len(t, nacks, messages)
				for i := range nacks {
					nacks[i].Action, nacks[i].Reason, nacks[i].DelayMs, nacks[i].Error = api.ActionNack, api.ReasonMessage, 1, strings.Repeat("x", 1000)
				}
				old.apply(&command.Settle{OpHeader: old.header(), Items: nacks})
				time.Sleep(time.Second)
			}
		}
		fail("other", 3)
		old.publish("other", 1000)
		fail("failing", letters)

		ctx := t.Context()
		s := stageOf(t, old.upgrade(), func(o *Options) { o.BacklogLimit = memory / budget.MessagesPart })
		time.Sleep(time.Second)
		publish := func(queue string) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := s.dial(s.a).Publish(ctx, queue, client.Message{})
			return err
		}
		require.Empty(t, s.a.Alarms(0))
		require.NoError(t, publish("other"))
		require.Error(t, publish("failing"))
		require.Len(t, s.a.HeldQueues(0), 1)
		_, err := s.dial(s.a).PurgeQueue(ctx, "failing.dlq")
		require.NoError(t, err)
		require.NoError(t, publish("failing"))
	})
}
