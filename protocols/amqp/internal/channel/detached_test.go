package channel

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestAClaimOutlastsAnOwnerWhoseEndIsNotYetKnown(t *testing.T) {
	for name, c := range map[string]struct {
		exclusive bool
		answers   []error
	}{
		"the owner's node has just died":    {true, []error{client.ErrLocked, client.ErrOwnerDetached, nil}},
		"the consumer's node has just died": {true, []error{client.ErrSoleConsumer, client.ErrSoleDetached, nil}},
		"the owner is alive":                {true, []error{client.ErrLocked, client.ErrLocked}},
		"other calls are refused at once":   {false, []error{client.ErrLocked}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				calls := 0
				err := Claim(t.Context(), c.exclusive, func() error {
					calls++
					return c.answers[calls-1]
				})
				require.Len(t, c.answers, calls)
				require.Equal(t, c.answers[calls-1], err)
			})
		})
	}
}
