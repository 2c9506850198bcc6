package store

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRemovedFilesLoseTheirNamesAtOnceAndAreClosed(t *testing.T) {
	r := Options{}.withDefaults().remover
	var open []*os.File
	dir := t.TempDir()
	for i := range 3 * DefaultRemovedMax {
		path := filepath.Join(dir, fmt.Sprint(i))
		require.NoError(t, os.WriteFile(path, []byte("x"), 0o600))
		require.NoError(t, r.remove(path, func() error { return os.Remove(path) }))
		require.NoFileExists(t, path)
		r.mu.Lock()
		require.LessOrEqual(t, len(r.files), DefaultRemovedMax)
		open = append(open, r.files...)
		r.mu.Unlock()
	}
	r.close()
	require.NotEmpty(t, open)
	for _, f := range open {
		require.ErrorIs(t, f.Close(), os.ErrClosed)
	}
}

func TestRemovedFilesAreFreedAtOnceWithoutSlack(t *testing.T) {
	r := remover{slack: func() int64 { return 1 << 20 }}
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	require.NoError(t, err)
	require.False(t, r.add(f))
	require.NoError(t, f.Close())
}
