package docs

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/internal/admin/settings"
)

// TestEveryQueueSettingHasOneRow compares the rows of queue-settings.md with the table of package settings.
func TestEveryQueueSettingHasOneRow(t *testing.T) {
	var want, rows [][]string
	for _, s := range settings.All {
		want = append(want, []string{s.Flag, s.Go})
	}
	for _, row := range regexp.MustCompile("(?m)^\\| `--([a-z-]+)` \\| `([\\w.]+)` \\|(?: [^|]+ \\|){2}$").FindAllStringSubmatch(read(t, "reference/queue-settings.md"), -1) {
		rows = append(rows, row[1:])
	}
	assert.ElementsMatch(t, want, rows)
}
