package settingtable

import (
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/api"
)

func TestEachLaterFieldHasItsOwnRow(t *testing.T) {
	fields := reflect.TypeFor[api.QueueRules]()
	first, _ := fields.FieldByName("MinAgeMs")
	require.Len(t, Later, fields.NumField()-first.Index[0])
	for i := range fields.NumField() {
		var rules api.QueueRules
		field := reflect.ValueOf(&rules).Elem().Field(i)
		for field.Kind() == reflect.Struct {
			field = field.Field(0)
		}
		if field.CanUint() {
			field.SetUint(1)
		} else {
			field.SetBool(true)
		}
		for row, r := range Later {
			require.Equal(t, i == first.Index[0]+row, r.IsSet(rules), "%s and %s", fields.Field(i).Name, r.Name)
			require.Equal(t, i == first.Index[0]+row, fields.Field(i).Name == r.Field, r.Name)
		}
	}
}

// Results of the state machine have these names and versions.
func TestReleasedRulesStay(t *testing.T) {
	require.Equal(t, []Rule{
		{api.RuleMinAge, "MinAgeMs", 4, "a minimum age", "minimum age"},
		{api.RuleWaitForRetry, "WaitForRetry", 6, "waiting for retries", "option wait-for-retry"},
		{api.RuleKeepRejected, "KeepRejected", 7, "keep-rejected", "option keep-rejected"},
		{api.RuleTenantMaxLeased, "TenantMaxLeased", 7, "tenant-max-leased", "option tenant-max-leased"},
		quota,
	}, Later[:5])
	require.True(t, slices.IsSortedFunc(Later, func(a, b Rule) int { return a.Version - b.Version }))
}

func TestAChangeNeedsTheFirstRuleOfItsHighestVersion(t *testing.T) {
	change := api.OptionsChange{RemoveRules: api.RuleMaxReady}
	_, ok := Newest(&change)
	require.False(t, ok)

	change.Set.Rules = api.QueueRules{MinAgeMs: 1, TenantMaxLeased: 1}
	change.RemoveRules |= api.RuleKeepRejected
	r, _ := Newest(&change)
	require.Equal(t, "keep-rejected", r.Name)
}
