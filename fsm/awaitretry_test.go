package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestRaiseKeepsTheOrderOfExclusiveQueuesWithTheBackoffOfAPolicy(t *testing.T) {
	const backoff = `"policy_settings":{"retry":"exponential"}}`
	for name, c := range map[string]struct {
		fields           string
		exclusive, waits bool
	}{
		"backoff":         {backoff, true, true},
		"quorum queue":    {`"x-queue-type":"quorum",` + backoff, true, true},
		"shared":          {backoff, false, false},
		"no policy":       {`"durable":true}`, true, false},
		"other keys":      {`"policy_settings":{"breaker":true}}`, true, false},
		"immediate":       {`"policy_settings":{"retry":"immediate"}}`, true, false},
		"delayed retry":   {`"x-queue-type":"quorum","x-delayed-retry-type":"all",` + backoff, true, false},
		"a spoiled label": {`"policy_settings":`, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDriver(t)
			d.ok(&command.SetVersion{Version: 5})
			want := api.QueueOptions{Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: "{" + c.fields}}}
			d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Exclusive: c.exclusive}, Options: want})
			d.ok(&command.SetVersion{Version: 6})
			if c.waits {
				want.Rules.WaitForRetry, want.Labels[0].Value = true, `{"policy_waits_for_retry":true,`+c.fields
			}
			got, _ := copyOf(t, d.s).QueueOptions("q")
			require.Equal(t, want, got)
		})
	}
}
