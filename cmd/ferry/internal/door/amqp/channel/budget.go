package channel

import (
	"sync/atomic"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/door/amqp/frame"
)

// BudgetBytes limits the unfinished messages and transactions of a connection.
const BudgetBytes = 16 << 20

// Budget counts the bytes of a connection's unfinished messages and transactions. Any goroutine may use it.
type Budget struct{ used atomic.Int64 }

// Take counts more bytes, or returns the error for a channel whose bytes do not fit.
func (b *Budget) Take(bytes int) error {
	if b.used.Add(int64(bytes)) > BudgetBytes {
		b.Give(bytes)
		return frame.Errorf(frame.PreconditionFailed, "the unfinished messages and transactions of this connection exceed %d MiB", BudgetBytes>>20)
	}
	return nil
}

// Give returns bytes that were taken.
func (b *Budget) Give(bytes int) { b.used.Add(-int64(bytes)) }
