package monitoring

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each alert has a remedy in its rule, and a test. monitoring.md lists exactly these alerts.
func TestAlertsAreDescribed(t *testing.T) {
	names := func(file, pattern string) (all []string) {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		seen := map[string]bool{}
		for _, m := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
			if name := string(m[1]); !seen[name] {
				seen[name] = true
				all = append(all, name)
			}
		}
		require.NotEmpty(t, all)
		return all
	}
	alerts := names("ferry.rules.yml", `- alert: (\w+)`)
	assert.ElementsMatch(t, alerts, names("../monitoring.md", "[|,] `(Ferry\\w+)`"))
	assert.ElementsMatch(t, alerts, names("rules.test.yml", `alertname: (\w+)`))

	rules, err := os.ReadFile("ferry.rules.yml")
	require.NoError(t, err)
	for _, rule := range strings.Split(string(rules), "- alert: ")[1:] {
		assert.Regexp(t, `(?m)^ +description: ".+"$`, rule)
	}
	for _, link := range names("ferry.rules.yml", `docs/([\w/-]+\.md[#\w-]*)`) {
		page, anchor, _ := strings.Cut(link, "#")
		headings := strings.Join(names("../../"+page, `(?m)^#+ (.+)`), "\n")
		if anchor != "" {
			assert.Regexp(t, `(?im)^`+strings.ReplaceAll(anchor, "-", `\W+`)+`$`, headings, link)
		}
	}
}
