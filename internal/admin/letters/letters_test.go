package letters

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func rejected(texts ...string) (all []letter) {
	for _, text := range texts {
		all = append(all, letter{diedIn: "q", reason: "rejected", text: text})
	}
	return all
}

// many returns errors with the numbers from 1000 on.
func many(n int, format string) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprintf(format, 1000+i))
	}
	return all
}

func TestErrorsAreGroupedByCause(t *testing.T) {
	titles := func(texts ...string) map[string]int {
		all := map[string]int{}
		for _, e := range byCause("q.dlq", rejected(texts...)) {
			all[e.Title] += len(e.IDs)
		}
		return all
	}
	require.Equal(t, map[string]int{"HTTP 503": 2, "HTTP 400": 1, "HTTP 404": 1}, titles("HTTP 503", "HTTP 400", "HTTP 503", "HTTP 404"))
	require.Equal(t, map[string]int{"order … is unknown": 50}, titles(many(50, "order %d is unknown")...))
	require.Equal(t, map[string]int{"order …: got 503": 30, "order …: got 404": 2},
		titles(append(many(30, "order %d: got 503"), many(2, "order %d: got 404")...)...))
	require.Len(t, titles(many(50, "status code: %d")...), 50, "codes are never left out")
	require.Equal(t, map[string]int{"rejected": 1}, titles(""))
}

func TestRedriveCommandSaysWhatElseItReturns(t *testing.T) {
	letters := rejected("HTTP 503", "HTTP 503", "HTTP 503 again", "HTTP 404", "panic\tat main\x00.go")
	want := map[string]struct {
		part   string
		others int
	}{"HTTP 503": {"'HTTP 503'", 1}, "HTTP 503 again": {"'HTTP 503 again'", 0}, "HTTP 404": {"'HTTP 404'", 0}, "panic\tat main\\x00.go": {`$'panic\011at main'`, 0}}
	all := byCause("q.dlq", letters)
	require.Len(t, all, len(want))
	for _, e := range all {
		e.setCommand("q.dlq", letters)
		require.Equal(t, "ferry dlq redrive q.dlq --reset --reason rejected --error "+want[e.Title].part, e.Command.String())
		require.Equal(t, want[e.Title].others, e.Others, e.Title)
	}
}

// Each error fits the pattern of its group, and a browser sends the key of the group back unchanged.
func FuzzErrorPatterns(f *testing.F) {
	for _, text := range []string{"order ", "line\nbreak\r\n", "a … b ", "\xff\x00", "HTTP ", strings.Repeat("1 ", 2*numbersMax)} {
		f.Add(text, " is 7")
	}
	visible := regexp.MustCompile(`^[ -~…]*$`)
	f.Fuzz(func(t *testing.T, before, after string) {
		texts := []string{before, after, before + "…" + after}
		for i := range 2 * codesMax {
			texts = append(texts, fmt.Sprint(before, i, after))
		}
		letters := rejected(texts...)
		for i := range letters {
			letters[i].id.Index = uint64(i)
		}
		for _, e := range byCause("q.dlq", letters) {
			require.Regexp(t, visible, e.Key)
			for _, id := range e.IDs {
				rest := Summary(texts[id.Index])
				if len(e.pattern) == 1 {
					require.Equal(t, e.pattern[0], rest)
				}
				for _, part := range e.pattern {
					var found bool
					_, rest, found = strings.Cut(rest, part)
					require.True(t, found, "%q is in the group %q", texts[id.Index], e.Title)
				}
			}
		}
	})
}

func TestSummaryIsTheExceptionOfAStackTrace(t *testing.T) {
	for want, text := range map[string]string{
		"KeyError: 'sku'":        "Traceback (most recent call last):\r\n  File \"w.py\", line 3\r\nKeyError: 'sku'\r\n",
		"Caused by: IOException": "RuntimeException\n\tat A.run\nCaused by: IOException\n\tat B.read\n\t... 3 more",
		"Error: refused":         "Error: refused\n    at main {\n  code: 1\n}\n\nNode.js v22.1.0",
		"panic: nil map":         "panic: nil map\n\ngoroutine 1 [running]:\nmain.main()\n\tmain.go:3",
		"503":                    "503",
	} {
		require.Equal(t, want, Summary(text))
	}
}
