package queueform

import (
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
)

// sent returns what a browser sends for a form that nobody has touched.
func sent(f *form.Form) url.Values {
	values := url.Values{}
	for _, s := range f.Sections {
		for _, x := range s.Fields {
			values.Set(x.Name, x.Value)
			if f.Edits {
				values.Set("was."+x.Name, x.Was)
			}
		}
	}
	return values
}

func TestANewQueueHasAFieldForEverySettingAndOption(t *testing.T) {
	values := sent(AddForQueue(new(form.Form)))
	for _, s := range settings.All {
		require.Contains(t, values, s.Flag)
	}
}

func TestAnUntouchedFormMeansTheDefaults(t *testing.T) {
	in := form.NewInput(sent(AddForQueue(new(form.Form))))
	q, err := Settings(in).Queue()
	require.NoError(t, Err(in, err))
	require.Zero(t, *q)

	for _, required := range []bool{false, true} {
		in = form.NewInput(sent(AddForSubscription(new(form.Form))))
		s := client.Subscription{Topic: "events", Required: required}
		require.NoError(t, Err(in, Settings(in).Subscription(&s)))
		require.Equal(t, client.Subscription{Topic: "events", Required: required}, s)
	}
}

func TestOnlyTouchedFieldsChange(t *testing.T) {
	q := client.QueueInfo{Name: "jobs", DeadLetterTarget: "(hidden)", Rules: client.QueueRules{AutoDelete: true, Unique: true},
		Settings: client.QueueSettings{TTL: time.Hour, Lease: time.Second, Fair: true, MaxBytes: 1000001}}
	values := sent(AddToChange(new(form.Form), &q))
	values.Set("ttl", "")
	values.Del("auto-delete")
	in := form.NewInput(values)

	q.Settings.Lease = time.Hour // by someone else
	next, err := Settings(in).Over(q)
	require.NoError(t, Err(in, err))
	require.Equal(t, client.QueueSettings{Lease: time.Hour, Fair: true, MaxBytes: 1000001}, next.Settings)
	change := Settings(in).Operation()
	require.Nil(t, change.DeadLetterTarget)
	require.Equal(t, client.QueueRules{Unique: true}, q.Rules.With(change.SetRules, change.RemoveRules))
}

func TestMistakesAreAtTheirFields(t *testing.T) {
	in := form.NewInput(url.Values{"lease": {"soon"}, "dedup-window": {"1m"}, "overflow": {"reject"}, "max-priority": {"32"}, "dead-letter-to": {"a b"}})
	_, err := Settings(in).Queue()
	var fields []string
	for _, m := range Err(in, err).(form.Mistakes) {
		fields = append(fields, m.Field)
	}
	require.ElementsMatch(t, []string{"lease", "dedup-window", "max-priority", "dead-letter-to"}, fields)
}
