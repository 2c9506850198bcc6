package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

var shopFlags = []string{"--rate", "200", "--peak", "1000/10m", "--size", "2KiB", "--handler", "80ms", "--dedup-window", "10m"}

// designed runs `ferry design` and returns its JSON.
func designed(t *testing.T, queue string, args ...string) (v view.Design) {
	t.Helper()
	r := ferry(t, nil, "", append([]string{"design", queue, "-o", "json"}, args...)...)
	require.Equal(t, ExitOK, r.code, r.err)
	require.NoError(t, json.Unmarshal([]byte(r.out), &v))
	return v
}

// TestDesign checks the example of docs/guides/choosing.md, and that a given setting replaces the
// chosen one, with a warning if it does not fit.
func TestDesign(t *testing.T) {
	v := designed(t, "checkout", shopFlags...)
	require.Equal(t, []string{"ferry queue create checkout --max-messages 1900000 --max-bytes 4GiB --failure-limit 17 " +
		"--dlq-max-messages 100000 --dedup-window 10m --dedup-capacity 900000 --breaker"}, v.Commands)
	require.Empty(t, v.Warnings)
	text, err := os.ReadFile("../../../../docs/guides/choosing.md")
	require.NoError(t, err)
	page, rows := string(text), "| setting | value | reason |\n| --- | --- | --- |\n"
	for _, c := range v.Choices {
		rows += fmt.Sprintf("| %s | %s | %s |\n", c.Name, c.Value, c.Reason)
	}
	for _, want := range []string{
		strings.Join(shopFlags, " "), rows, fmt.Sprintf("%s of memory and %s of disk", bytesText(v.Memory), bytesText(v.Disk)),
	} {
		require.True(t, strings.Contains(page, want), "docs/guides/choosing.md must have\n%s", want)
	}

	v = designed(t, "checkout", append([]string{"--failure-limit", "14", "--breaker=false", "--processes", "3", "--concurrency", "8"}, shopFlags...)...)
	require.Contains(t, v.Choices, view.Choice{Name: "failure-limit", Value: "14", Reason: "given"})
	require.Equal(t, 24, v.Processes*v.Concurrency)
	var kinds []string
	for _, w := range v.Warnings {
		kinds = append(kinds, w.Kind)
	}
	require.Equal(t, []string{design.WarnDrain, design.WarnDead, design.WarnStorm}, kinds)

	r := ferry(t, nil, "", append([]string{"design"}, shopFlags...)...)
	require.Equal(t, ExitOK, r.code, r.err)
	for _, want := range []string{"\nfailure-limit ", "this many failures take at least 33m", "ferry queue create jobs --max-messages 1900000 ", "⣿"} {
		require.Contains(t, r.out, want)
	}
}

func TestChoose(t *testing.T) {
	r := ferry(t, nil, "", "choose")
	require.Equal(t, ExitOK, r.code, r.err)
	require.Contains(t, r.out, "--order urgent")
	r = ferry(t, nil, "", "choose", "--twice", "no", "-o", "json")
	require.Equal(t, ExitOK, r.code, r.err)
	var found []view.Pattern
	require.NoError(t, json.Unmarshal([]byte(r.out), &found))
	require.Contains(t, fmt.Sprint(found), "a deduplication window")
}

func TestChart(t *testing.T) {
	text := chart([]design.Point{{At: 0, Messages: 0}, {At: time.Hour, Messages: 1000}, {At: 2 * time.Hour, Messages: 0}})
	lines := strings.Split(text, "\n")
	require.Len(t, lines, chartHeight+2)
	full := strings.Count(text, "⣿")
	assert.InDelta(t, chartHeight*chartWidth/2, full, chartWidth/2, strconv.Quote(text))
	require.Contains(t, lines[0], "1000 ")
	require.Contains(t, lines[chartHeight], "2h")
	require.NotPanics(t, func() { chart([]design.Point{{}}) })
}

func TestDesignWarnsByTheFigureOfThreeZonesUnlessOneIsGiven(t *testing.T) {
	load := []string{"design", "--rate", "20000", "--handler", "1ms"}
	out := ferry(t, nil, "", load...).out
	require.Regexp(t, `Throughput: +11,800 messages .* AMQP in three zones`, out)
	require.Contains(t, out, "Warning: 20,000 messages a second are more than half of what one shard can do, about 11,800 through AMQP in three zones")
	out = ferry(t, nil, "", append(load, "--throughput", "66600")...).out
	require.Regexp(t, `Throughput: +66,600 messages`, out)
	require.NotContains(t, out, "three zones")
	require.NotContains(t, out, "Warning:")
}

func TestDesignedLimitsAreNotNearAtThePeak(t *testing.T) {
	used := map[string]float64{"max-messages": 1_200_000, "dedup-capacity": 600_000}
	for _, c := range designed(t, "checkout", shopFlags...).Choices {
		if most, _ := strconv.ParseFloat(c.Value, 64); used[c.Name] > 0 {
			assert.Less(t, used[c.Name]/most, 0.8, c.Name)
		}
	}
}
