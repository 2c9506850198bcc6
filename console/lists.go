package console

import (
	"iter"
	"net/http"

	"github.com/ferrymq/ferrymq/console/internal/table"
)

// listMax is the number of rows that a page reads from the cluster to sort them.
const listMax = 10_000

// list is a page of a sorted table.
type list[R any] struct {
	table.Table[R]
	More bool // the cluster has more rows than were read
}

// collect returns the first listMax rows of a list, and whether it has more. With an error, it returns
// the rows before it.
func collect[T, R any](all iter.Seq2[T, error], row func(T) R) (rows []R, more bool, err error) {
	for item, err := range all {
		if err != nil || len(rows) == listMax {
			return rows, err == nil, err
		}
		rows = append(rows, row(item))
	}
	return rows, false, nil
}

// arrange returns the page of the rows that a request asks for.
func arrange[R any](r *http.Request, l table.Layout[R], rows []R, more bool) (list[R], error) {
	t, err := l.Arrange(rows, r.URL.Query())
	if err != nil {
		return list[R]{}, inputf("%v", err)
	}
	return list[R]{t, more}, nil
}
