package server

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/access"
)

var tokensMade = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// rulesWithTokens returns rules in which the user billing has tokens with these lifetimes; 0: no end.
func rulesWithTokens(t *testing.T, lifetimes ...time.Duration) *access.Rules {
	u := access.User{Name: "billing"}
	for _, d := range lifetimes {
		token, _ := access.NewToken(u.Name, tokensMade, time.Time{})
		if d > 0 {
			token.Expires = tokensMade.Add(d)
		}
		u.Tokens = append(u.Tokens, token)
	}
	rules, err := access.Compile(1, access.Document{Users: []access.User{u}}.Encode())
	require.NoError(t, err)
	return rules
}

func TestTokenHasAWarningBeforeItExpires(t *testing.T) {
	for name, c := range map[string]struct {
		lifetimes    []time.Duration
		quiet, warns []time.Duration
	}{
		"no end":   {[]time.Duration{0}, []time.Duration{0, 9999 * day}, nil},
		"a year":   {[]time.Duration{365 * day}, []time.Duration{334 * day, 395 * day}, []time.Duration{335 * day, 365 * day, 394 * day}},
		"a day":    {[]time.Duration{day}, []time.Duration{15 * time.Hour, 32 * time.Hour}, []time.Duration{16 * time.Hour, 31 * time.Hour}},
		"replaced": {[]time.Duration{90 * day, 0}, []time.Duration{59 * day, 90 * day}, []time.Duration{89 * day}},
	} {
		t.Run(name, func(t *testing.T) {
			var w tokenWatch
			rules := rulesWithTokens(t, c.lifetimes...)
			problemAt := func(age time.Duration) string {
				w.follow(rules, tokensMade.Add(age), slog.New(slog.DiscardHandler))
				return w.problem()
			}
			for _, age := range c.quiet {
				require.Empty(t, problemAt(age), age)
			}
			for _, age := range c.warns {
				require.Equal(t, "a user's token is only valid until "+tokensMade.Add(c.lifetimes[0]).Format(time.RFC3339), problemAt(age), age)
			}
		})
	}
}

func TestExpiringTokensAreLoggedDailyUntilTheyAreRemoved(t *testing.T) {
	var w tokenWatch
	var lines strings.Builder
	log := slog.New(slog.NewTextHandler(&lines, nil))
	rules := rulesWithTokens(t, 100*day, 99*day)
	for age := 80 * day; age < 83*day; age += time.Hour {
		w.follow(rules, tokensMade.Add(age), log)
	}
	require.Equal(t, 3, strings.Count(lines.String(), "billing."+rules.User("billing").Tokens[0].ID))
	require.Equal(t, "a user's token is only valid until 2030-04-10T00:00:00Z, and 1 other token not much longer", w.problem())
	w.follow(rulesWithTokens(t, 0), tokensMade.Add(83*day), log)
	require.Empty(t, w.problem())
}
