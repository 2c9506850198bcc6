package command

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

func TestEveryRuleSurvivesTheLog(t *testing.T) {
	for _, rule := range settingtable.Later {
		var want, got api.QueueOptions
		field := reflect.ValueOf(&want.Rules).Elem().FieldByName(rule.Field)
		for field.Kind() == reflect.Struct {
			field = field.Field(0)
		}
		if field.CanUint() {
			field.SetUint(1)
		} else {
			field.SetBool(true)
		}
		c := wire.NewCursor(AppendOptions(nil, want))
		ReadOptions(&c, &got)
		require.Equal(t, want.Rules, got.Rules, rule.Name)
		require.Zero(t, c.Left(), rule.Name)
	}
}

// A new rule must not change the bytes of options that lack it.
func TestLaterRulesEndWithTheLastThatIsSet(t *testing.T) {
	first := len(AppendOptions(nil, api.QueueOptions{}))
	for want, rules := range map[string]api.QueueRules{
		"\xc0\x05":                                     {MinAgeMs: 5},
		"\xc0\x00\xc0\xc3":                             {WaitForRetry: true},
		"\xc0\x05\xc0\xc2\xc0\xc3":                     {MinAgeMs: 5, KeepRejected: true},
		"\xc0\x00\xc0\xc2\xc0\xc2\xc0\x07":             {TenantMaxLeased: 7},
		"\xc0\x00\xc0\xc2\xc0\xc2\xc0\x00\xc0\x0c\x3c": {DispatchQuota: api.Rate{Count: 12, Seconds: 60}},
	} {
		require.Equal(t, want, string(AppendOptions(nil, api.QueueOptions{Rules: rules})[first:]))
	}
}
