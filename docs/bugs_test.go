package docs

import (
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestBugsNameTheirTests checks that the tests named in bugs.md exist in some package.
func TestBugsNameTheirTests(t *testing.T) {
	declaration := regexp.MustCompile(`\nfunc ((?:Test|Fuzz)\w+)\(`)
	tests := map[string]bool{}
	require.NoError(t, filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && (d.Name() == "build" || d.Name() == ".git") {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		for _, m := range declaration.FindAllStringSubmatch(read(t, path), -1) {
			tests[m[1]] = true
		}
		return nil
	}))
	named := regexp.MustCompile("`((?:Test|Fuzz)\\w+)").FindAllStringSubmatch(read(t, "internals/bugs.md"), -1)
	require.Greater(t, len(named), 40, "tests were not found")
	for _, m := range named {
		assert.True(t, tests[m[1]], "there is no %s", m[1])
	}
}
