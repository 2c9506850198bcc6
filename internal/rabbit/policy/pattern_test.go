package policy

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyASlowMatchWaitsForAnotherSlowOne(t *testing.T) {
	const pattern = `^(a+)+(?=b)`
	slowTurn <- struct{}{}
	defer func() { <-slowTurn }()
	matches, err := Match(time.Now().Add(time.Minute), pattern, "ab")
	require.NoError(t, err)
	require.True(t, matches)

	begin := time.Now()
	_, err = Match(begin, pattern, strings.Repeat("a", 60))
	require.ErrorIs(t, err, errTooSlow)
	if !testing.Short() {
		require.Less(t, time.Since(begin), maxMatchTime, "it has run without a turn")
	}
}
