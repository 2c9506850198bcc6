package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFileIsNumberedAndKnownAgain(t *testing.T) {
	f, err := makeFile(t.Context(), t.TempDir(), 1000)
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(f.lines), 1000)
	for want, line := range f.lines {
		got, err := f.lineOf(line)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

// In Debian's Go, src is a symbolic link.
func TestSourcesMayBeBehindALink(t *testing.T) {
	root, sources := t.TempDir(), t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(sources, "a.go"), []byte("package a\n"), 0o600))
	require.NoError(t, os.Symlink(sources, filepath.Join(root, "src")))
	t.Setenv("GOROOT", root)
	f, err := makeFile(t.Context(), t.TempDir(), 1)
	require.NoError(t, err)
	require.Len(t, f.lines, 1)
}

func TestLineOfFindsWhatIsNoLine(t *testing.T) {
	f := &file{lines: [][]byte{[]byte("0\ta"), []byte("1\tb")}}
	for _, body := range []string{"", "x\ta", "2\tc", "-1\ta", "0\tb", "1\ta", "0"} {
		_, err := f.lineOf([]byte(body))
		require.Error(t, err, body)
	}
}
