// Package testlog shows the log of a node in the output of its test.
package testlog

import (
	"io"
	"log/slog"
	"sync"
	"testing"
)

// New returns a logger that writes to Writer(t).
func New(t testing.TB, level slog.Level) *slog.Logger {
	return slog.New(slog.NewTextHandler(Writer(t), &slog.HandlerOptions{Level: level}))
}

// Writer returns t.Output, except that it discards what comes after the end of the test, when
// t.Output panics. memberlist and raft's transport do not wait for their goroutines, so a node can
// log after it has stopped. Call Writer before the cleanup that stops the node is registered.
func Writer(t testing.TB) io.Writer {
	w := &writer{to: t.Output()}
	t.Cleanup(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.to = io.Discard
	})
	return w
}

type writer struct {
	mu sync.Mutex // held during a write, so that the test cannot end in the middle of one
	to io.Writer
}

func (w *writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.to.Write(p)
}
