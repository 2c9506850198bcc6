package hclogger

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestLevelsAndValuesAreKept(t *testing.T) {
	var out bytes.Buffer
	l := New(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelInfo})), "raft").With("peer", "b")
	l.Debug("hidden")
	l.Warn("seen", "servers", hclog.Fmt("%d of %d", 1, 3))
	l.Named("net").Error("other")
	got := out.String()
	for _, want := range []string{"level=WARN", "msg=seen", "library=raft", "peer=b", `servers="1 of 3"`, "level=ERROR msg=other library=raft.net"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is not in %s", want, got)
		}
	}
	if strings.Contains(got, "hidden") {
		t.Errorf("a message below the level was logged: %s", got)
	}
}

// A connection that was closed or refused is not logged as a decode error, because
// that looks like damaged data.
func TestDecodeErrorIsDroppedForEndedConnections(t *testing.T) {
	for text, want := range map[string]string{
		"msgpack decode error [pos 10373]: read tcp 127.0.0.1:5: connection reset":         "read tcp 127.0.0.1:5: connection reset",
		"msgpack decode error [pos 0]: EOF":                                                "EOF",
		"msgpack decode error [pos 0]: cluster: the other node refused the link: starting": "cluster: the other node refused the link: starting",
		"msgpack decode error [pos 7]: invalid byte descriptor":                            "msgpack decode error [pos 7]: invalid byte descriptor",
		"other": "other",
	} {
		if got := slogArgs([]any{"error", errors.New(text)})[1]; fmt.Sprint(got) != want {
			t.Errorf("%q became %q", text, got)
		}
	}
}

func TestRepeatedWarningsAreCounted(t *testing.T) {
	var out bytes.Buffer
	l := New(slog.New(slog.NewTextHandler(&out, nil)), "raft")
	for range 100 {
		l.Error("failed to heartbeat to", "peer", "b")
		l.Info("always")
	}
	if got := strings.Count(out.String(), "failed to heartbeat"); got != repeatsBurst {
		t.Errorf("shown %d times", got)
	}
	if got := strings.Count(out.String(), "always"); got != 100 {
		t.Errorf("an information was logged %d times, not 100", got)
	}
	s := &sink{seen: make(map[string]*repeats)}
	now := time.Now()
	for range 10 {
		s.show("m", now)
	}
	if show, hidden := s.show("m", now.Add(repeatsEvery)); !show || hidden != 10-repeatsBurst {
		t.Errorf("%v, %d hidden", show, hidden)
	}
	for i := range 2 * repeatsMax {
		s.show(time.Duration(i).String(), now)
	}
	if len(s.seen) > repeatsMax {
		t.Errorf("%d messages are remembered", len(s.seen))
	}
}

func TestOwnStopIsNoError(t *testing.T) {
	for err, shown := range map[error]bool{io.ErrClosedPipe: false, net.ErrClosed: false, context.Canceled: false, io.ErrUnexpectedEOF: true} {
		var out bytes.Buffer
		New(slog.New(slog.NewTextHandler(&out, nil)), "raft").Error("failed to decode incoming command", "error", err)
		if (out.Len() > 0) != shown {
			t.Errorf("%v: the log is %q", err, &out)
		}
	}
}
