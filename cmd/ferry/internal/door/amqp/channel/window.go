package channel

import "sync"

// The window of a consumer is the most bytes that the node keeps for it while its client does not read.
const (
	// MinWindow has room for the largest message when half of it is used.
	MinWindow = 2 << 20
	MaxWindow = 8 << 20
)

// Windows shares memory between the consumers of a port. Any goroutine may use it.
type Windows struct {
	// Memory limits the bytes that all windows have above MinWindow. 0 means no limit.
	Memory int64

	mu   sync.Mutex
	used int64
}

// Take returns the window of a new consumer: MaxWindow while the memory lasts, and at least MinWindow.
func (w *Windows) Take() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	extra := int64(MaxWindow - MinWindow)
	if w.Memory > 0 {
		extra = min(extra, w.Memory-w.used)
	}
	w.used += extra
	return MinWindow + int(extra)
}

// Give returns the window of a consumer that has ended.
func (w *Windows) Give(window int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.used -= int64(window - MinWindow)
}
