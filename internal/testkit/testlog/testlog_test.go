package testlog

import (
	"io"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// captured is a test whose output can be read.
type captured struct {
	testing.TB
	out *strings.Builder
}

func (c captured) Output() io.Writer { return c.out }

func TestLogEndsWithItsTest(t *testing.T) {
	var out strings.Builder
	var log *slog.Logger
	t.Run("node", func(t *testing.T) {
		log = New(captured{t, &out}, slog.LevelWarn)
		t.Cleanup(func() { log.Warn("stopping") })
		log.Warn("running")
	})
	log.Warn("stopped")
	require.Contains(t, out.String(), "running")
	require.Contains(t, out.String(), "stopping")
	require.NotContains(t, out.String(), "stopped")
}
