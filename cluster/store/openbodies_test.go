//go:build linux

package store

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/body"
)

// descriptorsIn counts the open files of this process in a directory.
func descriptorsIn(t *testing.T, dir string) (n int) {
	dir, err := filepath.EvalSymlinks(dir)
	require.NoError(t, err)
	all, err := filepath.Glob("/proc/self/fd/*")
	require.NoError(t, err)
	for _, fd := range all {
		if path, _ := os.Readlink(fd); strings.HasPrefix(path, dir+"/") {
			n++
		}
	}
	return n
}

func writeBody(t *testing.T, files body.Files, name, content string) io.ReaderAt {
	require.NoError(t, body.Copy(files, strings.NewReader(content), name, int64(len(content))))
	r, _, err := files.Open(name)
	require.NoError(t, err)
	return r
}

func contentOf(r io.ReaderAt) string {
	content, err := io.ReadAll(io.NewSectionReader(r, 0, 100))
	if err != nil {
		return err.Error()
	}
	return string(content)
}

func TestOpenBodyFilesAreBounded(t *testing.T) {
	dir := t.TempDir()
	s := open(t, options(dir, LogStoreWAL))
	var readers []io.ReaderAt
	for i := range 5 * OpenBodiesMax {
		readers = append(readers, writeBody(t, s.Bodies(), fmt.Sprint(i), fmt.Sprint("file ", i)))
	}
	for i := range len(readers) / 2 { // their readers go on
		require.NoError(t, s.Bodies().Remove(fmt.Sprint(2*i)))
	}
	var all sync.WaitGroup
	for i, r := range readers {
		all.Go(func() {
			for range 20 {
				if got := contentOf(r); got != fmt.Sprint("file ", i) {
					t.Errorf("file %d: %s", i, got)
				}
			}
		})
	}
	all.Wait()
	require.LessOrEqual(t, descriptorsIn(t, filepath.Join(dir, bodiesDir)), OpenBodiesMax)
	require.NoError(t, s.Close())
	require.Zero(t, descriptorsIn(t, dir))
	left, err := os.ReadDir(filepath.Join(dir, bodiesDir))
	require.NoError(t, err)
	require.Len(t, left, len(readers)/2)
}

// The space comes back although nothing else happens in the process.
func TestRemovedBodyFileIsDeletedAfterItsLastReader(t *testing.T) {
	dir := t.TempDir()
	s := open(t, options(dir, LogStoreWAL))
	r := writeBody(t, s.Bodies(), "1", "old")
	require.NoError(t, s.Bodies().Remove("1"))
	require.Equal(t, "new", contentOf(writeBody(t, s.Bodies(), "1", "new")))
	require.Equal(t, "old", contentOf(r))
	eventually(t, "the old file is gone", func() bool {
		left, err := os.ReadDir(filepath.Join(dir, bodiesDir))
		return err == nil && len(left) == 1 && descriptorsIn(t, filepath.Join(dir, bodiesDir)) <= 1
	})
}

func TestReadersSeeAMendedFile(t *testing.T) {
	s := open(t, options(t.TempDir(), LogStoreWAL))
	r := writeBody(t, s.Bodies(), "1", "damaged")
	require.Equal(t, "damaged", contentOf(r))
	writeBody(t, s.Bodies(), "1", "mended")
	require.Equal(t, "mended", contentOf(r))
}

// A second rebuild before the first has finished does not delete the last complete state.
func TestRebuildKeepsTheBodiesUntilItIsFinished(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "group")
	for round := range 3 {
		s := open(t, options(dir, LogStoreWAL))
		names, err := s.Bodies().Names()
		require.NoError(t, err)
		require.Len(t, names, round)
		writeBody(t, s.Bodies(), fmt.Sprint(round), "body")
		require.NoError(t, s.Close())
		_, err = Rebuild(dir)
		require.NoError(t, err)
	}
	olds, err := MovedAside(dir)
	require.NoError(t, err)
	require.ElementsMatch(t, []string{dir + ".old-1", dir + ".old-3"}, olds)
	require.FileExists(t, filepath.Join(dir+".old-1", bodiesDir, "0"))
	require.True(t, IsRebuilding(dir))

	require.NoError(t, FinishRebuild(dir))
	require.False(t, IsRebuilding(dir))
	for _, old := range olds {
		require.NoDirExists(t, filepath.Join(old, bodiesDir))
		require.DirExists(t, filepath.Join(old, walDir))
	}
	require.FileExists(t, filepath.Join(dir, bodiesDir, "0"))
}
