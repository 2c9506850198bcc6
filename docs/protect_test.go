package docs

import (
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
)

// A policy replaces the one with its name, so a reader who follows two pages would lose the keys that differ.
func TestEveryPageHasTheSamePolicyProtect(t *testing.T) {
	command := regexp.MustCompile(`policy set protect\b.*`)
	want := regexp.QuoteMeta("policy set protect '.*' '" + policy.Protection.String() + "' --operator")
	var found []string
	for _, pattern := range []string{"../README.md", "*.md", "*/*.md", "../jepsen/*.md", "../transport/*.md", "../cluster/backup/*.md", "../examples/*/*.md", "../cmd/ferry/internal/cli/testdata/help.golden"} {
		pages, err := filepath.Glob(pattern)
		require.NoError(t, err)
		for _, page := range pages {
			for _, line := range command.FindAllString(read(t, page), -1) {
				assert.Regexp(t, want, line, page)
				found = append(found, page)
			}
		}
	}
	assert.ElementsMatch(t, []string{"guides/policies.md", "../cmd/ferry/internal/cli/testdata/help.golden"}, found,
		"other pages link to guides/policies.md")
}
