// Package accepted checks a list of the inputs that another broker documents, such as arguments and attributes.
// Each input works, is refused by name, or is harmless: ignoring it loses, discloses and reorders no message.
// The manual must list exactly the harmless ones.
package accepted

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Entry has the verdict on some inputs, and the check of it. C is the client that the check uses.
type Entry[C any] struct {
	verdict string
	names   []string
	reason  string // only of a harmless entry
	check   func(c C, name string)
}

// Works returns the entry for inputs that take effect. names are separated by spaces, and check runs for each.
func Works[C any](names string, check func(c C, name string)) Entry[C] {
	return Entry[C]{"works", strings.Fields(names), "", check}
}

// Refused is like Works, for inputs whose error names them.
func Refused[C any](names string, check func(c C, name string)) Entry[C] {
	return Entry[C]{"refused", strings.Fields(names), "", check}
}

// Harmless is like Works, for inputs that are accepted without effect.
func Harmless[C any](names, reason string, check func(c C, name string)) Entry[C] {
	return Entry[C]{"harmless", strings.Fields(names), reason, check}
}

var quoted = regexp.MustCompile("`([^`]+)`")

// Run runs each check with a new client. It compares the harmless entries with the rows of a kind in the table
// "Accepted without effect" of a page, whose first two columns have the kind and the names.
func Run[C any](t *testing.T, page, kind string, client func(*testing.T) C, entries ...Entry[C]) {
	t.Helper()
	var harmless, listed []string
	for _, e := range entries {
		if e.verdict == "harmless" {
			assert.NotEmpty(t, e.reason, "why are %v harmless?", e.names)
			harmless = append(harmless, e.names...)
		}
		for _, name := range e.names {
			t.Run(kind+"/"+e.verdict+"/"+name, func(t *testing.T) { e.check(client(t), name) })
		}
	}
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(text), "\n## Accepted without effect\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for line := range strings.Lines(section) {
		if row, ok := strings.CutPrefix(line, "| "+kind+" |"); ok {
			names, _, _ := strings.Cut(row, "|")
			for _, match := range quoted.FindAllStringSubmatch(names, -1) {
				listed = append(listed, match[1])
			}
		}
	}
	slices.Sort(harmless)
	assert.ElementsMatch(t, slices.Compact(harmless), listed, "the rows %q in %s", kind, page)
}
