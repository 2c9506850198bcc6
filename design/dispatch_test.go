package design

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/transport/api"
)

func twelveAMinute(t *testing.T, rate float64) *Setup {
	n := Defaults()
	n.Rate, n.Handler, n.Failures = rate, time.Second, 0
	s := choose(t, n)
	s.DispatchQuota = api.Rate{Count: 12, Seconds: 60}
	return s
}

func TestDispatchRateWaitsAsAnMD1Queue(t *testing.T) {
	f := twelveAMinute(t, 0.1).Forecast()
	assert.InEpsilon(t, 2.5, f.Wait.Mean.Seconds(), 0.05)
	assert.InEpsilon(t, 16.7, f.Wait.P99.Seconds(), 0.05)
	assert.Contains(t, fmt.Sprint(f.Warnings), "because of the dispatch rate")
}

func TestOnlyABurstIsDeliveredAtOnce(t *testing.T) {
	const ms = time.Millisecond
	var messages []Message
	for i := range 8 {
		messages = append(messages, Message{At: time.Duration(i/4) * time.Hour, Attempts: []Attempt{{}}})
	}
	for burst, want := range map[int][]time.Duration{0: {0, 0, 50 * ms, 100 * ms}, 3: {0, 0, 0, 50 * ms}} {
		s := Setup{Processes: 1, Concurrency: 4}
		s.Settings.DispatchRate, s.Settings.DispatchBurst = 20, burst
		waits := s.Simulate(messages, Steady(0))
		assert.ElementsMatch(t, want, waits[:4])
		assert.ElementsMatch(t, want, waits[4:])
	}
}

func TestWarningsNameWhatLimitsTheQueue(t *testing.T) {
	assert.Contains(t, twelveAMinute(t, 0.18).Forecast().Warnings[0].Text, "90% of the dispatch rate")
	s := twelveAMinute(t, 2)
	assert.Contains(t, s.Forecast().Warnings[0].Text, "the dispatch rate allows 0.2 messages")
	s.DispatchQuota.Count = 600
	s.Resize(1, 1, 0)
	assert.Contains(t, s.Forecast().Warnings[0].Text, "the handlers process")
}
