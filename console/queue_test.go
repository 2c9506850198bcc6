package console

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestQueuePageNamesTheDeadLetterTarget(t *testing.T) {
	d := queueData{QueueInfo: client.QueueInfo{Name: "jobs"}}
	require.NotContains(t, render(t, view{Page: "queue", Data: d}), "Dead letters move")
	d.DeadLetterTarget, d.DeadLetterOwner = "failed", "billing"
	require.Contains(t, render(t, view{Page: "queue", Data: d}), "Dead letters move to “failed”, with the rights of “billing”")
}

func TestQueuePageNamesThePolicies(t *testing.T) {
	d := queueData{Policy: "keep", OperatorPolicy: "cap", FromPolicy: "breaker"}
	require.Regexp(t, "(?s)Policy: <a[^>]*name=keep[^>]*>keep<.*Operator policy: <a[^>]*operator=true[^>]*>cap<.*Set by a policy: breaker", render(t, view{Page: "queue", Data: d}))
}

func TestQueuePageShowsTheConsumerTimeoutAndItsWarnings(t *testing.T) {
	require.NotContains(t, render(t, view{Page: "queue", Data: queueData{}}), "Consumer timeout")
	d := queueData{ConsumerTimeout: "10m", PolicyWarnings: []string{"it has no effect"}}
	require.Regexp(t, "(?s)Consumer timeout: 10m.*Warning: it has no effect", render(t, view{Page: "queue", Data: d}))
}

func TestQueuePageShowsADefaultThatAPolicyHasSet(t *testing.T) {
	require.ElementsMatch(t, []setting{{"--failure-limit", "10"}, {"--retry", "exponential"}, {"--drop-dead-letters", "off"}},
		new(caller).settingsOf(&client.QueueInfo{}, "failure-limit", "retry", "drop-dead-letters"))
}

func TestQueuePageSaysWhatAProtectedQueueDrops(t *testing.T) {
	q := client.QueueInfo{Rules: client.QueueRules{DropDeadLetters: true}}
	require.Contains(t, new(caller).settingsOf(&q), setting{"--drop-dead-letters", "on"})
	q.Rules.KeepRejected = true
	require.Contains(t, new(caller).settingsOf(&q), setting{"--drop-dead-letters", "only overflow: rejected and failed messages are kept"})
}

func TestQueuePageShowsOptionsAsSettings(t *testing.T) {
	d := queueData{QueueInfo: client.QueueInfo{Name: "jobs"}}
	require.Empty(t, new(caller).settingsOf(&d.QueueInfo))
	d.Rules, d.OwnerDetached = (&client.QueueOptions{Owned: true, MaxReady: new(uint64(0))}).Rules(), true
	d.Settings = new(caller).settingsOf(&d.QueueInfo)
	page := render(t, view{Page: "queue", Data: d})
	require.Regexp(t, "(?s)owned by a session.*<dt>--max-ready</dt><dd>0<", page)
	require.NotContains(t, page, "Options")
	require.Contains(t, page, "0 of 0 ready messages; when full, it drops the oldest messages, which become dead letters")
	require.Contains(t, page, "Its owner is not connected")
}

func TestPagesCountLongDurationsInDays(t *testing.T) {
	const week = 7 * 24 * time.Hour
	d := queueData{QueueInfo: client.QueueInfo{Settings: client.QueueSettings{TTL: week, Lease: time.Minute, FailureLimit: 10}}}
	d.Rules = (&client.QueueOptions{ExpiresAfter: week, DeadLetterTTL: time.Hour}).Rules()
	d.Clients.Rows = []clientRow{{Oldest: week + 2*time.Hour + time.Minute}}
	page := render(t, view{Page: "queue", Data: d})
	require.Equal(t, []setting{{"--ttl", "7d"}, {"--expires-after", "7d"}, {"--dlq-ttl", "1h"}}, new(caller).settingsOf(&d.QueueInfo))
	require.Contains(t, page, ">7d2h<")
}
