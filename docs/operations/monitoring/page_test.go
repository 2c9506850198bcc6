package monitoring

import (
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each alert has a row in monitoring.md that says what to do, and a test; the page has no other
// alerts.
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
	assert.ElementsMatch(t, alerts, names("../monitoring.md", "(?m)^\\| `(Ferry\\w+)` \\|"))
	assert.ElementsMatch(t, alerts, names("rules.test.yml", `alertname: (\w+)`))
}
