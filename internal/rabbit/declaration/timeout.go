package declaration

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// A consumer timeout is no setting. Only the label has it, and the AMQP door enforces it.

const argTimeout = "x-" + policy.ConsumerTimeout

// timeoutArguments are no queueArguments, for the same reason as retryArguments.
var timeoutArguments = []argument{{argTimeout, number(1, math.MaxInt64)}}

// TimeoutOf returns the consumer timeout of the queue with these labels, or 0 if it has none.
func TimeoutOf(labels map[string]string) time.Duration {
	d, _ := inLabels(labels)
	ms, _ := d.number(argTimeout)
	return timeoutIn(ms)
}

// OwnTimeout returns the timeout in the arguments of a consumer, or nil if they have no number for it.
func OwnTimeout(arguments table.Table) *time.Duration {
	v, _ := arguments.Get(argTimeout)
	if ms, ok := v.Int(); ok {
		return new(timeoutIn(ms))
	}
	return nil
}

func timeoutIn(ms int64) time.Duration {
	return time.Duration(min(max(ms, 0), api.TenYearsMillis)) * time.Millisecond
}

// TimeoutWarnings describes the wanted policies whose consumer timeout has no effect.
func TimeoutWarnings(ctx context.Context, conn *client.Conn, wanted func(access.Policy) bool) []string {
	x, _ := conn.Extras(ctx) // a warning is not worth an error
	return timeoutWarningsIn(&x, wanted)
}

func timeoutWarningsIn(x *access.Extras, wanted func(access.Policy) bool) (warnings []string) {
	for _, p := range x.Policies {
		if !wanted(p) {
			continue
		}
		if why := policy.TimeoutWarning(p); why != "" {
			warnings = append(warnings, fmt.Sprintf("policy %q: %s", p.Name, why))
		}
	}
	return warnings
}
