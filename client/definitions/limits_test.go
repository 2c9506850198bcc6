package definitions

import (
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAFileIsRefusedBeforeItExceedsItsMemory(t *testing.T) {
	limits := Limits{Memory: 16 << 20}
	for name, text := range map[string]string{
		"list":     "x-a: [" + strings.Repeat("a,", 500_000) + "]",
		"keys":     "x-a: {" + strings.Repeat("a,", 500_000) + "}",
		"dashes":   "x-a:\n" + strings.Repeat("-\n", 500_000),
		"queues":   "queues:\n" + numbered("- name: q%d\n", 60_000),
		"aliases":  "x-a: &a {" + numbered("k%d: v, ", 50) + "}\nqueues:\n" + numbered("- {name: q%d, labels: *a}\n", 4000),
		"entries":  `{"vhosts": [], "queues": [` + strings.Repeat("{},", 300_000) + "{}]}",
		"patterns": `{"policies": [` + numbered(`{"name": "p%d", "pattern": "`+strings.Repeat(`(\\w|b)`, 2000)+`"},`, 60) + `{"pattern": ""}]}`,
	} {
		data := []byte(text)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := ReadWithin("f", data, limits)
		runtime.ReadMemStats(&after)
		assert.ErrorContains(t, err, "f: the file has too many values or patterns to be read within 16MiB", name)
		assert.Less(t, int(after.TotalAlloc-before.TotalAlloc), 2*limits.Memory, "%s, with garbage", name)
	}
	d, err := ReadWithin("f", []byte("queues:\n"+numbered("- name: q%d\n  lease: 5s\n  ttl: 1h\n", 4000)), limits)
	require.NoError(t, err)
	assert.Len(t, d.Queues, 4000)
}

func TestPatternsThatAreSlowTogetherEndAtTheirLimit(t *testing.T) {
	text := `{"policies": [{"name": "p", "pattern": "^(a|aa)+\\1$"}], "queues": [` +
		numbered(`{"name": "`+strings.Repeat("a", 24)+`%d"},`, 5000) + `{"name": "b"}]}`
	begin := time.Now()
	_, err := ReadWithin("f", []byte(text), Limits{MatchTime: 100 * time.Millisecond})
	assert.ErrorContains(t, err, `policy "p": matching the patterns takes too long`)
	if !testing.Short() {
		assert.Less(t, time.Since(begin), defaultMatchTime/2)
	}
}
