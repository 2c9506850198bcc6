package table

import (
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

type row struct {
	name string
	size int
}

var layout = Layout[row]{Default: "name", Columns: map[string]Column[row]{
	"name": Text(func(r *row) string { return r.name }),
	"size": Number(func(r *row) int { return r.size }),
}}

func arrange(t *testing.T, rows []row, link string) Table[row] {
	t.Helper()
	query, err := url.ParseQuery(strings.TrimPrefix(link, "?"))
	require.NoError(t, err)
	table, err := layout.Arrange(rows, query)
	require.NoError(t, err)
	return table
}

func TestRowsAreSortedByValueAndEqualOnesKeepTheirOrder(t *testing.T) {
	rows := []row{{"c", 9}, {"a", 9}, {"B", 10}}
	for link, want := range map[string]string{"": "aBc", "sort=-name": "cBa", "sort=size": "Bca", "sort=-size": "caB"} {
		got := ""
		for _, r := range arrange(t, rows, link).Rows {
			got += r.name
		}
		require.Equal(t, want, got, link)
	}
	require.Equal(t, "c", rows[0].name)
	_, err := layout.Arrange(rows, url.Values{"sort": {"colour"}})
	require.EqualError(t, err, `the table cannot be sorted by "colour", only by name, size`)
}

func TestOrderHoldsAcrossPages(t *testing.T) {
	var rows []row
	for i := range 250 {
		rows = append(rows, row{size: i * 7 % 250})
	}
	var sizes []int
	for link := "sort=-size"; link != ""; {
		page := arrange(t, rows, link)
		for _, r := range page.Rows {
			sizes = append(sizes, r.size)
		}
		link = page.After
	}
	require.Len(t, sizes, 250)
	require.True(t, slices.IsSorted(sizes))
	require.Equal(t, 201, arrange(t, rows, "from=900").First)
	require.Empty(t, arrange(t, nil, "from=-3").Rows)
}

func TestHeadingTurnsItsOrderAroundAndKeepsTheFilter(t *testing.T) {
	page := arrange(t, make([]row, 200), `sort=size&from=100&filter="a"`)
	head, err := page.Head("size", "Size")
	require.NoError(t, err)
	require.EqualValues(t, `<th scope="col" class="n" aria-sort="descending"><a href="?filter=%22a%22&amp;sort=-size" data-view>Size</a></th>`, head)
	_, err = page.Head("colour", "Colour")
	require.Error(t, err)
}
