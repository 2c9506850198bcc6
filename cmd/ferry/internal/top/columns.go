package top

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The orders that are no column of figures.
const (
	ByActivity = "activity"
	byName     = "name"
)

// column is a column of the table, behind the name.
type column struct {
	head  string
	short string // the head in a narrow terminal
	order string // that sorts by value; "": none, and the column has words
	rank  int    // a narrow terminal loses the lowest first
	text  func(*view.TopQueue) string
	value func(*view.TopQueue) float64
}

var columns = []column{
	countColumn("ready", 10, wholeText, func(q *view.TopQueue) uint64 { return q.Ready }),
	countColumn("leased", 6, wholeText, func(q *view.TopQueue) uint64 { return q.Leased }),
	countColumn("waiting", 4, wholeText, func(q *view.TopQueue) uint64 { return q.Waiting }),
	countColumn("bytes", 1, sizeText, func(q *view.TopQueue) uint64 { return q.Bytes }),
	countColumn("consumers", 2, wholeText, func(q *view.TopQueue) uint64 { return uint64(q.Consumers) }),
	rateColumn("published", "PUB/S", 9, func(q *view.TopQueue) *float64 { return q.Published }),
	rateColumn("delivered", "DELIV/S", 5, func(q *view.TopQueue) *float64 { return q.Delivered }),
	rateColumn("acked", "ACK/S", 8, func(q *view.TopQueue) *float64 { return q.Acked }),
	rateColumn("dead", "DEAD/S", 7, func(q *view.TopQueue) *float64 { return q.Dead }),
	{head: "STATE", short: "STATE", rank: 3, text: stateText},
}

// stateText returns the state of a queue, and how full it is if a limit is near.
func stateText(q *view.TopQueue) string {
	if l := api.Fullest(q.Limits); l.Near() {
		return fmt.Sprintf("%s, %.0f%% full", q.Shown, 100*l.Part())
	}
	return q.Shown
}

func countColumn(name string, rank int, text func(uint64) string, of func(*view.TopQueue) uint64) column {
	head := strings.ToUpper(name)
	return column{head, head, name, rank,
		func(q *view.TopQueue) string { return text(of(q)) },
		func(q *view.TopQueue) float64 { return float64(of(q)) }}
}

func rateColumn(name, short string, rank int, of func(*view.TopQueue) *float64) column {
	return column{strings.ToUpper(name) + "/S", short, name, rank,
		func(q *view.TopQueue) string { return rateText(of(q)) },
		func(q *view.TopQueue) float64 { return orZero(of(q)) }}
}

func wholeText(n uint64) string { return strconv.FormatUint(n, 10) }

func sizeText(n uint64) string { return bytesize.Bytes(n).Rounded() }

func rateText(rate *float64) string {
	switch {
	case rate == nil:
		return "-"
	case *rate == 0 || *rate >= 9.95:
		return strconv.FormatFloat(*rate, 'f', 0, 64)
	case *rate < 0.05:
		return "<0.1"
	}
	return strconv.FormatFloat(*rate, 'f', 1, 64)
}

// Orders returns the names of the orders in which queues can be shown.
func Orders() []string {
	all := []string{ByActivity, byName}
	for _, c := range columns {
		if c.order != "" {
			all = append(all, c.order)
		}
	}
	return all
}

// sortQueues sorts by name, or else puts the largest first, and among equal ones the fullest.
func sortQueues(queues []view.TopQueue, order string) {
	value := activity
	if i := slices.IndexFunc(columns, func(c column) bool { return c.order == order && c.value != nil }); i >= 0 {
		value = columns[i].value
	}
	slices.SortFunc(queues, func(a, b view.TopQueue) int {
		names := strings.Compare(cmp.Or(a.Title, a.Name), cmp.Or(b.Title, b.Name))
		if order == byName {
			return names
		}
		return cmp.Or(cmp.Compare(value(&b), value(&a)), cmp.Compare(messages(&b), messages(&a)), names)
	})
}
