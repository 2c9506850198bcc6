package docs

import (
	"io/fs"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestIndexesLeadToEveryPage checks the index of the manual, and that of the internals.
func TestIndexesLeadToEveryPage(t *testing.T) {
	pages, err := fs.Glob(os.DirFS("."), "*/*.md")
	require.NoError(t, err)
	require.NotEmpty(t, pages)
	for _, page := range pages {
		index, link := "README.md", page
		if name, ok := strings.CutPrefix(page, "internals/"); ok && name != "README.md" {
			index, link = "internals/README.md", name
		}
		assert.True(t, strings.Contains(read(t, index), "]("+link+")"), "docs/%s does not list %s", index, page)
	}
}
