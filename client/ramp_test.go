package client

import (
	"testing"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Otherwise a producer gets only one small queue's worth through in each pause.
func TestFullQueueThatIsDrainedIsTriedAgainSoon(t *testing.T) {
	const asked = api.RetryFullMillis * time.Millisecond
	for _, c := range []struct {
		accepted int
		cause    api.Cause
		soon     bool
	}{{5, api.CauseMessages, true}, {5, api.CauseBytes, true}, {0, api.CauseMessages, false}, {5, api.CauseDedup, false}} {
		pause := new(ramp).refused(c.accepted, &Error{Code: api.CodeBusy, Cause: c.cause, RetryAfter: asked})
		if soon := pause < asked; soon != c.soon {
			t.Errorf("%d accepted before %v: a pause of %v", c.accepted, c.cause, pause)
		}
	}
}
