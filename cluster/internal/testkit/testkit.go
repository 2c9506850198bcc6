// Package testkit has the helpers that the tests of cluster and of its internal packages share.
package testkit

import (
	"bytes"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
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

// Opening returns the commands of one entry, which creates session n.
func Opening(n uint64) []byte {
	var id api.SessionID
	for i := range 8 {
		id[i] = byte(n >> (8 * i))
	}
	return command.Append(nil, &command.Open{Session: id, Principal: "test"})
}

// SomeSnapshot returns the snapshot of a state of group 7, at entry 300, with 30,000 sessions.
func SomeSnapshot(t *testing.T) []byte {
	t.Helper()
	state := fsm.New(7)
	const perEntry = 100
	for i := range uint64(300) {
		entry := command.AppendEntryHeader(nil, state.Version(), command.Clock{}, perEntry)
		for n := range uint64(perEntry) {
			entry = append(entry, Opening(i*perEntry+n)...)
		}
		if _, err := state.Apply(i+1, entry); err != nil {
			t.Fatal(err)
		}
	}
	snap := state.Snapshot()
	defer snap.Release()
	var b bytes.Buffer
	if _, err := snap.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}
