package lines

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestLineSet: --only accepts the text in which a set is printed.
func TestLineSet(t *testing.T) {
	var s Set
	for _, n := range []uint64{5, 6, 12, 7, 40, 41} {
		require.True(t, s.Add(n))
	}
	s = append(s, Set(nil).From(41)...)
	s.Merge()
	require.Equal(t, "5-7,12,40-", s.String())
	parsed, err := ParseSet("40-,12,5-7")
	require.NoError(t, err)
	require.Equal(t, s, parsed)
	var has []uint64
	for n := range uint64(50) {
		if s.Has(n) {
			has = append(has, n)
		}
	}
	require.Equal(t, []uint64{5, 6, 7, 12, 40, 41, 42, 43, 44, 45, 46, 47, 48, 49}, has)
	require.Equal(t, "6-7,12,40-", s.From(6).String(), "only those that were asked for")
	require.NoError(t, s.Beyond(20))
	require.ErrorContains(t, s.Beyond(11), "there is no line 12, the input has 11")
	for _, bad := range []string{"", "0", "7-5", "a", "1,,2", "-3", "1-2-3"} {
		_, err := ParseSet(bad)
		require.ErrorContains(t, err, "is no line or range", "%q", bad)
	}
}

// TestLineSetIsBounded: the number of separate ranges is bounded, that of lines is not.
func TestLineSetIsBounded(t *testing.T) {
	var s Set
	for n := uint64(2 * rangesMax); n > 0; n-- {
		if !s.Add(n) { // require would take most of the time
			t.Fatalf("line %d was refused", n)
		}
	}
	require.LessOrEqual(t, cap(s), 2*rangesMax)
	s = nil
	taken := uint64(0)
	for s.Add(2*taken + 1) {
		taken++
	}
	require.Equal(t, uint64(rangesMax), taken)
}
