// Package testkit has the helpers that the tests of cluster and of its internal packages share.
package testkit

import (
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// Logger returns a logger that discards everything unless FERRY_TEST_LOG is set.
func Logger() *slog.Logger {
	var w io.Writer = io.Discard
	if os.Getenv("FERRY_TEST_LOG") != "" {
		w = os.Stderr
	}
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// Eventually waits for a condition, for up to a minute. In a synctest bubble that
// takes no real time.
func Eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !cond(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("not within a minute: %s", what)
		}
	}
}

// DelayedLog is a log store whose writes take a set time.
type DelayedLog struct {
	raft.LogStore
	nanos atomic.Int64
}

// Delay sets the time of a write.
func (d *DelayedLog) Delay(by time.Duration) { d.nanos.Store(int64(by)) }

// StoreLogs implements raft.LogStore.
func (d *DelayedLog) StoreLogs(l []*raft.Log) error {
	time.Sleep(time.Duration(d.nanos.Load()))
	return d.LogStore.StoreLogs(l)
}
