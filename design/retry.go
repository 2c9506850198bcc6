package design

import (
	"math"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// attempts returns how often a message is tried on average, if a share of the attempts fails.
func attempts(failures float64, limit int) float64 {
	if limit == client.FailureLimitUnlimited {
		return 1 / (1 - failures)
	}
	return (1 - math.Pow(failures, float64(limit))) / (1 - failures)
}

func failureLimit(s client.QueueSettings) int {
	if s.FailureLimit == 0 {
		return api.DefaultFailureLimit
	}
	return s.FailureLimit
}

// retryDelay returns the longest delay after a number of failures.
func retryDelay(p client.RetryPolicy, failures int) time.Duration {
	or := func(d time.Duration, otherwise uint32) uint32 {
		if d == 0 {
			return otherwise
		}
		return uint32(d.Milliseconds())
	}
	s := api.QueueSettings{
		Retry:       api.Retry(p.Kind),
		RetryBaseMs: or(p.Base, api.DefaultRetryBaseMillis),
		RetryMaxMs:  or(p.Max, api.DefaultRetryMaxMillis),
		RetryFactor: uint32(p.Factor),
	}
	if p.Factor == 0 {
		s.RetryFactor = api.DefaultRetryFactor
	}
	return time.Duration(s.RetryDelay(uint32(failures))) * time.Millisecond
}

// retrySteps is how many delays are added one by one. Later ones count as equally long: only
// tiny delays of very many failures still grow then.
const retrySteps = 10_000

// survives returns the shortest time from the first failure of a message until it is
// dead-lettered.
func survives(s client.QueueSettings) (d time.Duration) {
	limit := failureLimit(s)
	if limit == client.FailureLimitUnlimited {
		return awayMax
	}
	for n := 1; n < limit && d < awayMax; n++ {
		delay := shortestDelay(s.Retry, n)
		if n == retrySteps {
			return d + min(awayMax, delay*time.Duration(limit-n))
		}
		d += delay
	}
	return min(d, awayMax)
}

// surviving returns the failure limit with which messages survive an outage, at least the
// default.
func surviving(p client.RetryPolicy, outage time.Duration) int {
	var d time.Duration
	for n := 1; ; n++ {
		delay := shortestDelay(p, n)
		switch left := outage - d; {
		case delay == 0:
			return client.FailureLimitUnlimited
		case left <= 0:
			return max(n, api.DefaultFailureLimit)
		case n == retrySteps:
			return int(min(math.MaxInt32, int64(n)+int64(left/delay)+1))
		}
		d += delay
	}
}

func shortestDelay(p client.RetryPolicy, failures int) time.Duration {
	longest := retryDelay(p, failures)
	return longest - longest/api.RetrySpread
}

// probePause returns the pause that a circuit breaker has reached at the end of an outage.
func probePause(outage time.Duration) time.Duration {
	pause := uint32(api.MinProbePauseMillis)
	for left := outage.Milliseconds(); left > int64(pause) && pause < api.BreakerOpenMillis; {
		left -= int64(pause)
		pause = api.NextProbePause(pause, false)
	}
	return time.Duration(pause) * time.Millisecond
}

// breakerFailures returns how many failures of an outage count against one message at most, with a circuit breaker.
// The breaker opens at ten failures of at least two messages. Then one failure counts every few minutes, and
// is shared among the messages that can be probes.
func breakerFailures(s client.QueueSettings, n *Needs) int {
	messages := func(after time.Duration) float64 {
		all := 1 + n.Rate*after.Seconds()
		if n.Groups > 0 {
			return min(all, float64(n.Groups))
		}
		return all
	}
	failures, at := 1, time.Duration(0)
	for failures < min(failureLimit(s), retrySteps) && at < n.DownstreamAway {
		if others := messages(at) - 1; others >= 1 && float64(failures)+others >= api.BreakerFailures {
			break
		}
		at += shortestDelay(s.Retry, failures)
		failures++
	}
	every := api.BreakerCountMillis * time.Millisecond
	if n.Groups > 0 {
		every = api.BreakerOrderedCountMillis * time.Millisecond
	}
	counted := float64(max(0, n.DownstreamAway-at) / every)
	return failures + int(math.Ceil(counted/messages(n.DownstreamAway)))
}
