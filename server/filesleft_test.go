package server

import (
	"os"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestFilesLeft: each file that is opened is one less that can be.
func TestFilesLeft(t *testing.T) {
	look := filesLeft()
	if runtime.GOOS != "linux" {
		require.Nil(t, look, "only Linux shows the open files")
		return
	}
	const opened = 200
	before, low, err := look()
	require.NoError(t, err)
	require.Greater(t, before, low)
	for range opened {
		f, err := os.Open(os.DevNull)
		require.NoError(t, err)
		defer f.Close()
	}
	after, _, err := look()
	require.NoError(t, err)
	require.InDelta(t, before-opened, after, 10) // the runtime opens some, too
}
