package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/table"
)

// celeryTask returns a task as Celery publishes it. Without an ETA, that header is void.
func celeryTask(eta string) client.Message {
	value := table.Value{Type: table.TypeVoid}
	if eta != "" {
		value = table.Text(eta)
	}
	p := table.Properties{Headers: table.Table(nil).With("lang", table.Text("py")).With("task", table.Text("tasks.add")).With("id", table.Text("1")).With("eta", value)}
	return client.Message{Envelope: &client.Envelope{Keys: []string{"q"}, Properties: p.AppendTo(nil)}}
}

func TestTaskCountsAsLeasedFromItsETA(t *testing.T) {
	// The clock of the test begins at midnight, UTC. The first task is delivered then, the others 10 s
	// after each other, and the test looks at 00:02.
	const tomorrow = "2000-01-02T00:00:00.250000+00:00"
	for name, c := range map[string]struct {
		etas   []string
		leased time.Duration
	}{
		"no ETA":                        {[]string{""}, 2 * time.Minute},
		"not due":                       {[]string{tomorrow, tomorrow}, 0},
		"overdue":                       {[]string{"2000-01-01T02:01:30+02:00"}, 30 * time.Second},
		"without a zone":                {[]string{"2000-01-01T00:01:30.000001"}, 30 * time.Second},
		"due before its delivery":       {[]string{"1999-01-01T00:00:00+00:00"}, 2 * time.Minute},
		"malformed":                     {[]string{"soon"}, 2 * time.Minute},
		"a later task is due earlier":   {[]string{"2000-01-01T00:01:50+00:00", tomorrow, "2000-01-01T00:01:00+00:00"}, time.Minute},
		"the worker hangs with another": {[]string{tomorrow, "", ""}, 110 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, ctx, start := newTakeStage(t, client.QueueSettings{}), t.Context(), time.Now()
				options := client.StreamOptions{Credit: 10, CreditBytes: 1 << 20, Lease: 24 * time.Hour}
				_, err := s.far.Stream(ctx, "q", options, func([]*client.Delivery) {}, func(error) {})
				require.NoError(t, err)
				for _, eta := range c.etas {
					_, err := s.near.Publish(ctx, "q", celeryTask(eta))
					require.NoError(t, err)
					time.Sleep(10 * time.Second)
				}
				time.Sleep(time.Until(start.Add(2 * time.Minute)))

				require.InDelta(t, c.leased.Seconds(), gathered(t, s.a.QueueMetrics())["ferry_queue_oldest_lease_age_seconds q"], 2)
				var since []time.Time
				for i, err := range s.near.Consumers(ctx, "q") {
					require.NoError(t, err)
					require.Equal(t, len(c.etas), i.Held)
					since = append(since, i.HeldSince)
				}
				for i, err := range s.near.Connections(ctx) {
					require.NoError(t, err)
					if i.Held > 0 {
						since = append(since, i.HeldSince)
					}
				}
				require.Len(t, since, 2)
				for _, at := range since {
					if c.leased == 0 {
						require.Zero(t, at)
					} else {
						require.WithinDuration(t, time.Now().Add(-c.leased), at, 2*time.Second)
					}
				}
			})
		})
	}
}
