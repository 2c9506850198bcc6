package console

import (
	"io/fs"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A node parses a page only when it is requested, so its start finds no mistake in one.
func TestEveryPageParses(t *testing.T) {
	files, err := fs.Glob(web, "web/*.html")
	require.NoError(t, err)
	require.Greater(t, len(files), 10)
	for _, file := range files {
		require.NotPanics(t, func() { parsePage(strings.TrimSuffix(path.Base(file), ".html")) }, file)
	}
}
