package broker

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

var abandon = client.WithReason(client.Reason(api.ReasonAbandoned))

func TestJobsPassPoisonWhoseWorkerNeedsThreeSecondsToRestart(t *testing.T) {
	for name, c := range map[string]struct {
		poison, crashesMax int
		retryMax           time.Duration
	}{
		"one message":                      {1, 9, 5 * time.Minute},
		"more than fit into their backoff": {4, 40, 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const jobs = 100
				settings := client.QueueSettings{FailureLimit: 2, Retry: client.RetryPolicy{Max: c.retryMax}}
				s := newTakeStage(t, settings, slices.Concat(slices.Repeat([]string{"poison"}, c.poison), slices.Repeat([]string{"job"}, jobs))...)
				var crashes []string
				for done := 0; done < jobs; {
					taken, err := s.far.Take(t.Context(), "q", client.TakeOptions{})
					require.NoError(t, err)
					if m := taken[0]; string(m.Body) == "poison" {
						crashes = append(crashes, m.ID.String())
						require.LessOrEqual(t, len(crashes), c.crashesMax, "after %d jobs", done)
						require.NoError(t, s.settle(s.far, m.Handle.Nack(abandon)))
						time.Sleep(3 * time.Second)
					} else {
						time.Sleep(time.Second)
						require.NoError(t, s.settle(s.far, m.Handle.Ack()))
						done++
					}
				}
				require.Greater(t, len(crashes), 2*c.poison, "the failure limit does not apply")
				require.Regexp(t, strings.Join(crashes, "|"), s.reasons("q")[api.ExplainAbandoned])
			})
		})
	}
}

func TestALeftMessageGoesToTheBackOnlyInTheFirstHalfOfItsLife(t *testing.T) {
	for age, next := range map[time.Duration]string{time.Second: "second", 6 * time.Second: "first"} {
		synctest.Test(t, func(t *testing.T) {
			s := newTakeStage(t, client.QueueSettings{TTL: 10 * time.Second}, "first", "second")
			time.Sleep(age)
			for _, want := range append(slices.Repeat([]string{"first"}, 10), next) {
				taken, err := s.far.Take(t.Context(), "q", client.TakeOptions{})
				require.NoError(t, err)
				require.Equal(t, want, string(taken[0].Body))
				require.NoError(t, s.settle(s.far, taken[0].Handle.Nack(client.WithReason(client.Reason(api.ReasonLeft)))))
				require.Contains(t, s.reasons("q"), api.ExplainAbandoned)
			}
		})
	}
}
