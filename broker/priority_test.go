package broker

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestARedriveKeepsPrioritiesAbove31(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobs(t, client.QueueOptions{MaxPriority: client.Priority(31)})
		s.g.raise(command.VersionCurrent)
		declared := client.OptionsChange{SetLabels: map[string]string{vhost.DeclarationLabel: `{"x-max-priority":100}`}}
		require.NoError(t, s.far.ChangeQueue(t.Context(), "q", client.QueueChange{OptionsChange: declared}))
		for _, c := range []*client.Conn{s.near, s.far} { // the leader's own move, and a forwarded one
			for i, priority := range []uint8{40, 100} {
				e := client.Envelope{Properties: (&table.Properties{Priority: priority}).AppendTo(nil)}
				_, err := c.Publish(t.Context(), "q", client.Message{Body: []byte{'a' + byte(i)}, Priority: client.Priority(31), Envelope: &e})
				require.NoError(t, err)
				s.reject(1)
			}
			_, err := c.Redrive(t.Context(), client.RedriveOptions{From: "q.dlq"})
			require.NoError(t, err)
			for _, body := range []string{"b", "a"} {
				require.NoError(t, s.settle(s.far, s.take(s.far, client.TakeOptions{Max: 1}, body)[0].Handle.Ack()))
			}
		}
	})
}
