package settings

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestEveryFieldHasARow(t *testing.T) {
	for _, f := range reflect.VisibleFields(reflect.TypeFor[Queue]()) {
		hasRow := slices.ContainsFunc(All, func(s *Setting) bool { return strings.HasPrefix(s.Go+".", f.Name+".") })
		hasRow = hasRow || f.Name == "DispatchQuota" // the second field of dispatch-rate
		assert.True(t, hasRow || f.Anonymous || f.Name == "Labels" || f.Name == "Owned", f.Name)
	}
}

func TestSubscriptionsHaveTheRulesThatTheClusterAllows(t *testing.T) {
	for _, s := range All {
		var q Queue
		if s.IsOption() {
			s.Set(&q, map[settingtable.Kind]any{settingtable.Switch: true, settingtable.Count: 1, settingtable.Size: 1,
				settingtable.Duration: 1, settingtable.Name: "x", settingtable.Text: "x"}[s.Kind])
			assert.Equal(t, q.Rules().FitSubscription(), slices.Contains(For(settingtable.Subscriptions), s), s.Flag)
		}
	}
}

func TestErrorsNameFlagsOrFields(t *testing.T) {
	c := Change{Values: map[*Setting]any{ByFlag("dedup-window"): time.Minute}}
	_, err := c.Queue()
	assert.EqualError(t, err, "dedup_window_ms: it needs dedup_capacity")
	c.Flags = true
	_, err = c.Queue()
	assert.EqualError(t, err, "--dedup-window: it needs --dedup-capacity")
}

func TestValuesAreReadAsTheyAreWritten(t *testing.T) {
	for flag, text := range map[string]string{"ttl": "7d", "max-bytes": "1GB", "failure-limit": "unlimited", "starvation-guard": "off",
		"retry": "linear", "fair": "true", "max-messages": "18446744073709551615", "group-batch": "3", "dispatch-rate": "12/m", "max-ready": "0", "max-ready-bytes": "off"} {
		s := ByFlag(flag)
		v, err := s.Parse(text)
		require.NoError(t, err, flag)
		q, err := Change{Values: map[*Setting]any{s: v}}.Queue()
		require.NoError(t, err, flag)
		assert.Equal(t, text, q.Text(flag), flag)
	}
	for flag, text := range map[string]string{"ttl": "7", "max-messages": "-1", "failure-limit": "0", "fair": "yes", "retry": "", "group-batch": "-3",
		"max-ready": "-1", "max-priority": "32", "min-age": "1us", "lease": "0", "dispatch-rate": "0/m"} {
		_, err := ByFlag(flag).Parse(text)
		assert.Error(t, err, flag)
	}
}

func TestAForecastThatCannotCountGivesAnUpperBound(t *testing.T) {
	was := client.QueueInfo{Ready: 3 * maxCounted, Bytes: 3 * maxCounted, Rules: client.QueueRules{DropDeadLetters: true}}
	next := was
	next.Rules.MaxReadyBytes = api.LimitOf(maxCounted)
	for _, err := range []error{nil, client.ErrDenied} {
		f := Forecast{Was: &was, Next: &next, browse: func(string) browsed {
			return func(yield func(client.BrowsedMessage, error) bool) {
				for more := true; more; {
					more = yield(client.BrowsedMessage{Bytes: 1}, err)
				}
			}
		}}
		require.Contains(t, f.Effects()[0].Text, "deleted permanently: up to "+api.Count(was.Ready, "message"))
	}
}
