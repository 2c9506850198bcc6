package broker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// fillWithRejects rejects the messages of a queue until it is held, and returns its warning near_limit.
func (s *tightStage) fillWithRejects(queue string) limit.Use {
	s.fill(queue, func() error {
		if err := s.send(s.near, queue); err != nil {
			return err
		}
		taken, err := s.near.Take(s.ctx, queue, client.TakeOptions{})
		require.NoError(s.t, err)
		_, err = s.near.Settle(s.ctx, taken[0].Handle.Reject(""))
		return err
	})
	var uses limit.Uses
	s.a.NoteLimits(s.ctx, &uses)
	return uses[map[error]limit.Kind{client.ErrDisk: limit.BacklogDisk, client.ErrMemory: limit.BacklogMemory}[s.full]]
}

func TestEachWarningNamesTheDeadLettersThatHoldAQueue(t *testing.T) {
	tightTest(t, []string{"orders", "sibling"}, func(t *testing.T, s *tightStage) {
		s.bindTo("amq.fanout", "", "orders")
		s.bindTo("amq.fanout", "", "sibling")
		near := s.fillWithRejects("orders")
		require.ErrorContains(t, s.send(s.far, "orders"), "dead letters")
		require.Contains(t, s.reasons("sibling")[api.ExplainSiblingHeld], "dead letters")
		for _, text := range []string{near.LoggedRemedy, fmt.Sprint(s.a.HeldQueues(0)), s.reasons("orders")[api.ExplainHeld]} {
			require.Regexp(t, "(?s)is dead letters.*dlq redrive orders --all.*queue update orders --dlq-ttl 1h.*queue purge orders.dlq", text)
			require.NotContains(t, text, "add consumers")
		}
		require.Contains(t, near.Remedy, "dlq redrive QUEUE --all")
		require.NotContains(t, near.Remedy, "orders")
	})
}

func TestEmptyQueueThatIsCrowdedOutIsAdvisedOnItsDeadLetters(t *testing.T) {
	r := heldReport{mostlyLetters: true}
	r.CrowdedOut = true
	require.Regexp(t, "much larger queue.*dlq redrive", fmt.Sprint(r.remedies()))
	r.queue.Ready = 1
	require.Len(t, r.remedies(), 1, "a loss might not free it")
}

func TestAdvisedTTLIsHalfTheAgeOfTheLettersAndNeverLonger(t *testing.T) {
	const h = time.Hour
	for want, c := range map[string]struct{ age, own time.Duration }{"1h": {0, 0}, "20d": {1000 * h, 0}, "5h": {11 * h, 11 * h}, "": {h, h}} {
		var r letterReport
		r.letters.OldestReadyMs = time.Now().Add(-c.age).UnixMilli()
		r.queue.Rules = &api.QueueRules{DeadLetterTTLMs: uint64(c.own.Milliseconds())}
		require.Equal(t, want, r.shorterTTL())
	}
}

func TestParkedLettersAreAdvisedALargerDeadLetterQueue(t *testing.T) {
	tightTest(t, nil, func(t *testing.T, s *tightStage) {
		s.declare("orders", client.QueueSettings{DLQMessages: 1}, client.QueueOptions{})
		s.fillWithRejects("orders")
		require.Regexp(t, "(?s)is dead letters.*--dlq-max-messages 0.*queue purge orders.dlq", s.reasons("orders")[api.ExplainHeld])
	})
}

func TestWarningsNameTheMissingBindingToUsersWithARightOnIt(t *testing.T) {
	tightTest(t, nil, func(t *testing.T, s *tightStage) {
		key := "secret"
		s.declare("orders", client.QueueSettings{}, client.QueueOptions{KeepRejected: true, DeadLetterRoute: &client.DeadLetterRoute{Exchange: "amq.direct", Key: &key}})
		near := s.fillWithRejects("orders")
		const binding = `the target amq.direct with the key "secret"`
		for _, text := range []string{near.LoggedRemedy, fmt.Sprint(s.a.HeldQueues(0)), fmt.Sprint(s.reasons("orders"))} {
			require.Contains(t, text, binding)
			require.Contains(t, text, "dlq redrive orders.dlq --all")
			require.NotContains(t, text, "--dlq-ttl", "such letters do not expire")
		}
		require.NotRegexp(t, "amq.direct|secret", near.Remedy+s.reasons("orders")[api.ExplainHeld])
		for right, want := range map[string]string{"look:>": binding, "look:orders": "the target " + hiddenName + ":"} {
			user := userWith(right)
			rules, err := access.Compile(1, access.Document{Users: []access.User{user}}.Encode())
			require.NoError(t, err)
			status := transport.ClusterInfo{Groups: []transport.GroupStatus{{Held: s.a.HeldQueues(0)}}}
			newRights(rules, user.Name).hideHeld(&status)
			require.Contains(t, status.Groups[0].Held[0].Detail, want)
		}

		s.declare("failed", client.QueueSettings{}, droppingAt(1, client.QueueOptions{DropDeadLetters: true}))
		s.bindTo("amq.direct", key, "failed")
		time.Sleep(5 * time.Second)
		require.NoError(t, s.send(s.far, "orders"))
	})
}

func TestAHeldTargetIsAdvisedARedriveBeforeAnyLoss(t *testing.T) {
	tightTest(t, []string{"failed"}, func(t *testing.T, s *tightStage) {
		s.declare("orders", client.QueueSettings{}, client.QueueOptions{DeadLetterTarget: "failed"})
		s.fillWithRejects("orders")
		require.Error(t, s.send(s.far, "failed"))
		before, after, found := strings.Cut(s.reasons("failed")[api.ExplainHeld], "ferry dlq redrive failed --forwarded --all")
		require.True(t, found, before)
		require.NotRegexp(t, "deletes|lost", before)
		require.Contains(t, after, "queue purge failed")
	})
}
