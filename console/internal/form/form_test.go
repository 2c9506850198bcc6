package form

import (
	"errors"
	"net/url"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func sample(lease, ttl string) *Form {
	return new(Form).Add(Field{Name: "lease", Value: lease}).Fold("More", Field{Name: "ttl", Value: ttl}, Field{Name: "fair", Kind: Switch, Value: On})
}

func TestAFailedFormKeepsItsInputAndShowsEveryMistakeAtItsField(t *testing.T) {
	in := NewInput(url.Values{"lease": {" soon "}, "ttl": {"x"}})
	Parse(in, "lease", strconv.Atoi)
	Parse(in, "ttl", strconv.Atoi)
	Parse(in, "empty", strconv.Atoi)
	f := sample("", "").Keep(in, in.Wrong("gone", "no field has this"))
	require.Equal(t, " soon ", f.Sections[0].Fields[0].Value)
	require.Contains(t, f.Sections[0].Fields[0].Mistake, `"soon"`)
	require.True(t, f.Sections[1].Open)
	require.Contains(t, f.Sections[1].Fields[0].Mistake, `"x"`)
	require.Empty(t, f.Sections[1].Fields[1].Value, "a browser sends nothing for a switch that is off")
	require.Equal(t, []string{"no field has this"}, f.Failures)

	require.Equal(t, []string{"one", "two"}, sample("", "").Keep(in, errors.New("one\ntwo")).Failures)
}

func TestAnEditReplacesTheChangeOfAnotherUserOnlyAtTheSecondAttempt(t *testing.T) {
	values := url.Values{"lease": {"2m"}, "was.lease": {"1m"}, "ttl": {"1h"}, "was.ttl": {"1h"}, "was.fair": {On}}
	in := NewInput(values)
	require.False(t, in.Changed("ttl"))
	require.True(t, in.Changed("fair"))
	for _, lease := range []string{"1m", "2m"} {
		in.CompareWith(sample(lease, "7d").Editing())
		require.NoError(t, in.Err())
	}

	now := sample("5m", "7d").Editing()
	in.CompareWith(now)
	require.ErrorContains(t, in.Err(), `changed this to "5m"`)
	now.Keep(in, in.Err())
	lease, ttl := now.Sections[0].Fields[0], now.Sections[1].Fields[0]
	require.Equal(t, []string{"2m", "5m", "7d", "7d"}, []string{lease.Value, lease.Was, ttl.Value, ttl.Was})
}

func TestAnEditLeavesOutValuesThatABrowserWouldDamage(t *testing.T) {
	f := new(Form).Add(Field{Name: "a", Value: "two\nlines"}, Field{Name: "b", Kind: Lines, Value: "two\n\tlines"},
		Field{Name: "c", Kind: Lines, Value: "a\r\n"}, Field{Name: "d", Value: "\xff"}, Field{Name: "e", Value: "\x00"}).Editing()
	require.Len(t, f.Sections[0].Fields, 1)
	require.False(t, NewInput(url.Values{"b": {"two\r\n\tlines"}, "was.b": {"two\n\tlines"}}).Changed("b"))
}

func TestALinkCannotHideASuggestedValue(t *testing.T) {
	require.False(t, sample("", "").Suggest(NewInput(url.Values{"lease": {"1m"}})).Sections[1].Open)
	require.True(t, sample("", "").Suggest(NewInput(url.Values{"ttl": {"1s"}})).Sections[1].Open)
}
