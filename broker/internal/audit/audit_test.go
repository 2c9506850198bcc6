package audit

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestCloseWritesWaitingLinesAndCounts(t *testing.T) {
	var out bytes.Buffer
	l := New(Options{
		Handler: slog.NewTextHandler(&out, nil),
		Faults:  transport.NewLimitedLog(slog.New(slog.DiscardHandler)),
		Lost:    prometheus.NewCounter(prometheus.CounterOpts{Name: "lost"}),
	})
	for _, address := range []string{"host:1", "host:2", "host:3"} {
		l.Add(Event{User: "u", Address: address, Op: "publish", Code: api.CodeDenied})
	}
	l.Add(Event{User: "u", Op: "subscribe"})
	l.Close()
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	require.Len(t, lines, 3)
	require.Regexp(t, `address=host:1 .*outcome=denied$`, lines[0])
	require.Regexp(t, `op=subscribe .*outcome=ok$`, lines[1])
	require.Regexp(t, `address=host .*outcome=denied count=2$`, lines[2])
}
