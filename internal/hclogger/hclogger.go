// Package hclogger sends the log messages of HashiCorp's libraries to a slog.Logger.
package hclogger

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
)

// New returns a logger for a library. Its name is in the attribute "library" of each message.
// A nil to means slog.Default.
func New(to *slog.Logger, name string) hclog.Logger {
	if to == nil {
		to = slog.Default()
	}
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: name, Level: hclog.Off, Output: io.Discard})
	l.RegisterSink(&sink{to: to, seen: make(map[string]*repeats)})
	return l
}

// routine is what raft says about each snapshot. It gets the level debug, because a memory shard or a nearly
// full disk would flood the log.
var routine = []string{"starting snapshot up to", "creating new snapshot", "reaping snapshot", "snapshot complete up to", "no logs to truncate"}

// sink receives the messages. hclog calls Accept from one goroutine at a time.
type sink struct {
	to   *slog.Logger
	seen map[string]*repeats // warnings and errors, by text
}

// Accept implements hclog.SinkAdapter.
func (s *sink) Accept(name string, level hclog.Level, msg string, args ...any) {
	l := slogLevel(level)
	if msg == "found temporary snapshot" {
		l = slog.LevelDebug // raft.FileSnapshotStore warns of each snapshot that is being written
	}
	if slices.Contains(routine, msg) {
		l = slog.LevelDebug
	}
	if msg == "failed to get log" && fmt.Sprintln(args...) == "index 1 error log not found\n" {
		l = slog.LevelDebug // a new replica begins with a snapshot, as in every new shard
	}
	if (msg == "failed to decode incoming command" || msg == "Error when computing next state") && slices.ContainsFunc(args, isOwnStop) {
		l = slog.LevelDebug
	}
	if !s.to.Enabled(context.Background(), l) {
		return
	}
	attrs := slogArgs(args)
	if name != "" {
		attrs = append([]any{"library", name}, attrs...)
	}
	if l >= slog.LevelWarn {
		show, hidden := s.show(name+msg, time.Now())
		if !show {
			return
		}
		if hidden > 0 {
			attrs = append(attrs, "repeated", hidden)
		}
	}
	s.to.Log(context.Background(), l, msg, attrs...)
}

// isOwnStop reports whether a value is the error of a connection or a task that this node has ended itself.
func isOwnStop(a any) bool {
	err, _ := a.(error)
	return errors.Is(err, io.ErrClosedPipe) || errors.Is(err, net.ErrClosed) || errors.Is(err, context.Canceled)
}

func slogLevel(l hclog.Level) slog.Level {
	switch l {
	case hclog.Trace:
		return slog.LevelDebug - 4
	case hclog.Debug:
		return slog.LevelDebug
	case hclog.Warn:
		return slog.LevelWarn
	case hclog.Error:
		return slog.LevelError
	}
	return slog.LevelInfo
}

// slogArgs converts the values for slog, which accepts only strings as keys. Values of type
// hclog.Format are formats with their arguments.
func slogArgs(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			a = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
		if i%2 == 0 {
			a = fmt.Sprint(a)
		}
		out[i] = withoutDecodeError(a)
	}
	return out
}

// decodeError is the text that raft's library adds to every error of a connection that it
// reads, as if the data were damaged.
var decodeError = regexp.MustCompile(`msgpack decode error \[pos \d+\]: (.*)`)

// withoutDecodeError removes "decode error" from an error that only means that a connection
// has ended or was refused. It returns any other value unchanged.
func withoutDecodeError(a any) any {
	err, ok := a.(error)
	if !ok {
		return a
	}
	text := err.Error()
	at := decodeError.FindStringSubmatchIndex(text)
	if at == nil {
		return a
	}
	reason := text[at[2]:]
	for _, ended := range []string{"EOF", io.ErrUnexpectedEOF.Error(), "read ", "cluster: "} {
		if strings.HasPrefix(reason, ended) {
			return text[:at[0]] + reason
		}
	}
	return a
}

const (
	repeatsBurst = 3 // of one message in repeatsEvery
	repeatsEvery = 5 * time.Second
	repeatsMax   = 256 // different messages that are remembered
)

// repeats counts a message. Without a limit, the libraries would fill the log: hashicorp/raft
// reports every attempt to reach a dead node, several times a second.
type repeats struct {
	since  time.Time
	shown  int
	hidden int
}

// show reports whether to log the message, and how often it was not logged since the last
// time.
func (s *sink) show(msg string, now time.Time) (show bool, hidden int) {
	r := s.seen[msg]
	if r == nil {
		if len(s.seen) >= repeatsMax {
			clear(s.seen)
		}
		r = &repeats{since: now}
		s.seen[msg] = r
	}
	if now.Sub(r.since) >= repeatsEvery {
		hidden = r.hidden
		*r = repeats{since: now}
	}
	if r.shown >= repeatsBurst {
		r.hidden++
		return false, 0
	}
	r.shown++
	return true, hidden
}
