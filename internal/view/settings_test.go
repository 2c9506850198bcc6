package view

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// A setting is shown under the name under which it is given, and all of them together fill every field.
func TestSettingsAreShownAsTheyAreGiven(t *testing.T) {
	c := Change{Values: map[*Setting]any{}}
	want := map[string]any{}
	words := map[string]string{"overflow": "drop-new", "retry": "linear", "group_failure": "park", "durability": "memory"}
	for i, s := range AllSettings {
		n := i + 1
		switch s.Zero.(type) {
		case uint64:
			c.Values[s], want[s.Field] = uint64(n), float64(n)
		case int:
			c.Values[s], want[s.Field] = n, float64(n)
		case time.Duration:
			c.Values[s], want[s.Field] = time.Duration(n)*time.Second, float64(n*1000)
		case bool:
			c.Values[s], want[s.Field] = true, true
		case string:
			c.Values[s], want[s.Field] = words[s.Field], words[s.Field]
		}
	}
	q, err := c.Apply(client.QueueSettings{})
	require.NoError(t, err)
	for field, value := range reflect.ValueOf(q).Fields() {
		assert.False(t, value.IsZero(), "no setting gives %s", field.Name)
	}
	text, err := json.Marshal(settingsOf(q))
	require.NoError(t, err)
	got := map[string]any{"breaker": q.Breaker, "durability": q.Durability.String()} // these are shown beside the settings
	require.NoError(t, json.Unmarshal(text, &got))
	assert.Equal(t, want, got)
}

func TestErrorsNameFlagsOrFields(t *testing.T) {
	c := Change{Values: map[*Setting]any{byFlag("dedup-window"): time.Minute}}
	_, err := c.Apply(client.QueueSettings{})
	assert.EqualError(t, err, "dedup_window_ms: it needs dedup_capacity")
	c.Flags = true
	_, err = c.Apply(client.QueueSettings{})
	assert.EqualError(t, err, "--dedup-window: it needs --dedup-capacity")
}

func TestValuesAreReadAsTheyAreWritten(t *testing.T) {
	for _, s := range AllSettings {
		assert.Equal(t, s.Default, s.Format(s.Get(client.QueueSettings{})), s.Flag)
	}
	for flag, text := range map[string]string{"ttl": "7d", "max-bytes": "1GB", "failure-limit": "unlimited", "starvation-guard": "off",
		"retry": "linear", "fair": "true", "max-messages": "18446744073709551615", "group-batch": "3"} {
		s := byFlag(flag)
		v, err := s.Parse(text)
		require.NoError(t, err, flag)
		q, err := Change{Values: map[*Setting]any{s: v}}.Apply(client.QueueSettings{})
		require.NoError(t, err, flag)
		assert.Equal(t, text, s.Format(s.Get(q)), flag)
	}
	for flag, text := range map[string]string{"ttl": "7", "max-messages": "-1", "failure-limit": "0", "fair": "yes", "retry": "", "group-batch": "-3"} {
		_, err := byFlag(flag).Parse(text)
		assert.Error(t, err, flag)
	}
}

func TestOptionsAreSetShownAndRemovedByTheirRow(t *testing.T) {
	texts := map[OptionKind]string{SwitchOption: "true", MillisOption: "7d", CountOption: "0", BytesOption: "64MiB"}
	var ofSubscriptions []string
	for _, o := range AllOptions {
		v, err := o.Parse(texts[o.Kind])
		require.NoError(t, err, o.Flag)
		var set, removed GivenOptions
		set.Add(o, v)
		rules := set.Set.Rules()
		assert.Equal(t, texts[o.Kind], o.Format(o.Get(rules)), o.Flag)
		shown, err := json.Marshal(optionsOf(&client.QueueInfo{Rules: rules}))
		require.NoError(t, err)
		assert.Contains(t, string(shown), `"`+o.Field+`":`)

		removed.Add(o, o.Kind.None())
		change, _ := removed.Change()
		assert.Equal(t, o.Kind.None(), o.Get(rules.With(change.SetRules, change.RemoveRules)), o.Flag)
		if o.Subscriptions {
			ofSubscriptions = append(ofSubscriptions, o.Flag)
		}
	}
	assert.Equal(t, []string{"dlq-ttl", "unique", "unique-replace", "min-age"}, ofSubscriptions)
}
