package route

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLongestMatchOwnsAName(t *testing.T) {
	table := NewTable([]Assignment{
		{Pattern: "billing.>", Groups: []uint32{1}},
		{Pattern: "billing.eu.>", Groups: []uint32{2}},
		{Pattern: "billing.eu.fast", Groups: []uint32{3}},
		{Pattern: "invoices", Groups: []uint32{1}},
		{Pattern: "nowhere.>"},
	})
	for name, want := range map[string]uint32{
		"billing.jobs": 1, "billing.eu": 1, "billing.eu.jobs": 2, "billing.eu.a.b": 2, "billing.eu.fast": 3, "billing.eu.fast.x": 2,
		"billing.eu.fast.dlq": 3, "billing.eu.dlq": 1, "invoices.dlq": 1, "billing..x": 1,
		"billing": Main, "billing.": Main, "billing.dlq": Main, "billings.x": Main, "invoices.x": Main, "nowhere.x": Main, "": Main, ".": Main,
	} {
		require.Equal(t, want, table.Owner(name), name)
	}
	require.Equal(t, Main, Table{}.Owner("billing.jobs"))
}

func TestPrefixIsSpreadByItsNextWord(t *testing.T) {
	table := NewTable([]Assignment{{Pattern: "web.>", Groups: []uint32{0, 1, 2, 3, 4, 5}}})
	var counts [6]int
	for i := range 6000 {
		name := fmt.Sprint("web.customer", i)
		counts[table.Owner(name)]++
		require.Equal(t, table.Owner(name), table.Owner(name+".orders.dlq"))
	}
	for _, n := range counts {
		require.InDelta(t, 1000, n, 120)
	}
	// Queues are where this hash has put them, so it must never change.
	var owners []uint32
	for word := range strings.FieldsSeq("a b c d orders clicks tenant-1 tenant-2") {
		owners = append(owners, table.Owner("web."+word))
	}
	require.Equal(t, []uint32{2, 1, 0, 3, 0, 0, 2, 2}, owners)
}

func TestPatternsAreChecked(t *testing.T) {
	for _, good := range []string{"a", "a.b-c_D", "a.>", "a.b.>", "a.dlq.>"} {
		require.NoError(t, CheckPattern(good), good)
	}
	for _, bad := range []string{"", ">", ".>", "a>", "a.*", "a.>.b", "a b", "a.dlq", strings.Repeat("a", 197)} {
		require.Error(t, CheckPattern(bad), bad)
	}
}
