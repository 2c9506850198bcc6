package cli

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestKeepProposesSizesAndAsksBeforeItDeletes(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	x.ok("exchange create orders --type fanout")
	require.Contains(t, x.run(ExitNotFound, "keep orders").err, "it has none")
	proposed := regexp.MustCompile("`ferry (keep orders --exchange --for 7d --max-bytes \\S+ --max-memory \\S+)`").FindStringSubmatch(x.run(ExitUsage, "keep orders --for 7d").err)
	require.NotNil(t, proposed)
	require.Equal(t, "history orders.history created\n", x.ok(proposed[1]))
	x.ok("queue create q", "exchange bind orders q", "exchange publish orders one", "exchange publish orders two")
	require.Regexp(t, `\norders +2 +\S+ of 7d .* keeping\n`, x.ok("keep"))
	require.Equal(t, x.ok("keep orders")[:80], x.ok("queue show orders.history")[:80])
	require.NotContains(t, x.ok("queue list"), "history")
	require.Contains(t, x.ok("explain orders.history"), "this is a history")

	require.Contains(t, x.try("keep orders --max-memory 16").err, "permanently deletes its oldest messages")
	require.Contains(t, x.try("keep orders --stop").err, "deleted permanently, with 2 messages")
	require.Contains(t, x.ok("keep orders -o json"), `"messages":2`)
	require.Contains(t, x.ok("keep orders --max-memory 16 --force", "keep orders -o json"), `"messages":1`)
	require.JSONEq(t, `[]`, x.ok("keep orders --stop --force", "keep -o json"))
}

func TestKeepProposesNothingForASourceThatCanHaveNoHistory(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	long := strings.Repeat("q", 190)
	x.ok("queue create jobs", "keep jobs --for 1h --max-bytes 1MiB --max-memory 1MiB", "queue create fast --durability memory",
		"topic create news --durability memory", "exchange create quick --durability memory", "queue create taken", "queue create taken.history", "queue create "+long)
	for line, cause := range map[string]string{
		"keep jobs.dlq":              "a dead-letter queue can have none: the history of jobs",
		"keep jobs.dlq --for 1h":     "a dead-letter queue can have none: the history of jobs",
		"keep jobs.history --for 1h": "this is a history",
		"keep fast --for 1h":         "kept in memory",
		"keep news --for 1h":         "kept in memory",
		"keep quick --for 1h":        "kept in memory",
		"keep taken --for 1h":        "has the name taken.history",
		"keep " + long + " --for 1h": "at most 188 bytes",
	} {
		r := x.try(line)
		assert.NotEqual(t, ExitOK, r.code, line)
		assert.Contains(t, r.err, cause, line)
		assert.NotContains(t, r.err, "ferry keep", line)
	}
}

func TestReplayCountsPublishesAndNamesWhatIsInItsWay(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	x.ok("queue create jobs", "publish jobs before", "keep jobs --for 1h --max-bytes 1MiB --max-memory 1MiB", "publish jobs one", "publish jobs two")
	require.Equal(t, "would publish 2 messages of jobs.history to jobs; it got 2 of them when they were published\n", x.ok("replay jobs --dry-run"))
	require.Regexp(t, `it reaches back only to .* Add --partial`, x.run(ExitRefused, "replay jobs --since 1h").err)
	require.Regexp(t, `^done: published 2 messages of jobs.history to jobs; the history has nothing from before`, x.ok("replay jobs --since 1h --partial"))
	require.Regexp(t, `Ready: +5\n(?s).*Last replay: +done: published 2`, x.ok("queue show jobs"))
	for line, cause := range map[string]string{
		"replay jobs --since yesterday":        "neither an age",
		"replay jobs --since 1h --until 2h":    "is not after its beginning",
		"replay jobs --to jobs.history":        "this is a history",
		"replay jobs --to nowhere":             `there is no queue "nowhere"`,
		"replay jobs --as nowhere":             `there is no queue "nowhere"`,
		"replay jobs --cancel":                 "none is unfinished",
		"replay jobs --id 0-1-0":               "has no message 0-1-0",
		"replay jobs --all --until subscribed": "all messages are selected",
	} {
		r := x.try(line)
		require.NotEqual(t, ExitOK, r.code, line)
		require.Contains(t, r.err, cause, line)
	}
}

func TestReplayAsInTheManual(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../../docs/guides/history.md")
	require.NoError(t, err)
	examples, _, _ := strings.Cut(string(page), "\n## Erase a customer\n")
	x := exchangeRig{t, doortest.StartSecure(t)}
	oneWord := strings.NewReplacer("'resize 7'", "resize", "'order 1'", "order", "'", "")
	for line := range strings.Lines(oneWord.Replace(examples)) {
		if command, ok := strings.CutPrefix(line, "ferry "); ok {
			x.ok(command)
		}
	}
	require.Equal(t, "resize\n", x.ok("consume images --count 1"))
	for _, queue := range []string{"billing", "billing-earlier"} {
		require.Contains(t, x.ok("queue show "+queue+" -o json"), `"ready":1,`)
	}
}
