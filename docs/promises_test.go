// Package docs has tests of what the pages say.
package docs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// proof matches the name of a script, with words of one of its comments or none,
// and the name of a Go test or subtest.
var proof = regexp.MustCompile("`(\\w+\\.txt)`(?: \"([^\"]*)\")?|`([\\w/]+)\\.(Test\\w+(?:/\\w+)?)`")

// badCases are the cases that each feature must have a promise for.
var badCases = []string{"**Leader change**", "**Consumer crash**", "**Producer retry**", "**Full queue**"}

// TestPromisesNameTheirTests checks that every row of promises.md names a test or
// a script that exists, and that every feature has a row for each bad case.
func TestPromisesNameTheirTests(t *testing.T) {
	tests := map[string]map[string]bool{}
	rows := 0
	for name, body := range sections(read(t, "internals/promises.md")) {
		for line := range strings.Lines(body) {
			if !strings.HasPrefix(line, "| ") || strings.HasPrefix(line, "| promise |") || strings.HasPrefix(line, "| --- |") {
				continue
			}
			rows++
			assert.Positive(t, checkProofs(t, line, tests), "%s: no test keeps this promise: %s", name, line)
		}
		for _, c := range badCases {
			assert.True(t, name == "The main promises" || strings.Contains(body, c), "%s has no row for %s", name, c)
		}
	}
	require.Greater(t, rows, 150, "the page was not understood")
}

// TestDecisionsNameTheirTests checks that the tests named in decisions.md exist.
func TestDecisionsNameTheirTests(t *testing.T) {
	require.Greater(t, checkProofs(t, read(t, "internals/decisions.md"), map[string]map[string]bool{}), 10)
}

// checkProofs checks that all scripts and tests named in a text exist, and returns
// their number. It keeps the tests of each package in tests.
func checkProofs(t *testing.T, text string, tests map[string]map[string]bool) int {
	proofs := proof.FindAllStringSubmatch(text, -1)
	for _, p := range proofs {
		if p[1] != "" {
			assert.True(t, scriptSays(t, p[1], p[2]), p[0])
			continue
		}
		if tests[p[3]] == nil {
			tests[p[3]] = testsOf(t, p[3])
		}
		assert.True(t, tests[p[3]][p[4]], "there is no %s", p[0])
	}
	return len(proofs)
}

// TestSemanticsHasItsPromises checks that every section of semantics.md has one in
// promises.md, and that the page stays short enough to be read to its end.
func TestSemanticsHasItsPromises(t *testing.T) {
	page := read(t, "semantics.md")
	promises := sections(read(t, "internals/promises.md"))
	for name := range sections(page) {
		assert.True(t, name == "When something fails" || promises[name] != "", "promises.md has no section %q", name)
	}
	require.Less(t, len(strings.Fields(page)), 1900)
}

// sections returns the text under each heading of the second level.
func sections(page string) map[string]string {
	all := map[string]string{}
	for _, section := range strings.Split(page, "\n## ")[1:] {
		name, body, _ := strings.Cut(section, "\n")
		all[name] = body
	}
	return all
}

// TestEachCauseIsStated checks that the causes of busy and lease_lost in
// promises.md are those in protocol.md.
func TestEachCauseIsStated(t *testing.T) {
	protocol, promises := read(t, "protocol.md"), read(t, "internals/promises.md")
	for code, c := range map[string]struct{ row, name string }{
		"busy":       {"(?m)^\\| Cause ([^:]*):", "`(\\w+)`"},
		"lease_lost": {"(?m)^\\| Causes of `lease_lost`: ([^|]*)", "`(\\w+)` \\("},
	} {
		var causes, stated []string
		for _, row := range regexp.MustCompile(`(?m)^\| \d+ \| (\w+) \| `+code+` \|`).FindAllStringSubmatch(protocol, -1) {
			causes = append(causes, row[1])
		}
		for _, line := range regexp.MustCompile(c.row).FindAllStringSubmatch(promises, -1) {
			for _, name := range regexp.MustCompile(c.name).FindAllStringSubmatch(line[1], -1) {
				stated = append(stated, name[1])
			}
		}
		require.Greater(t, len(causes), 5, "%s: the table was not found", code)
		require.ElementsMatch(t, causes, stated, code)
	}
}

// scriptSays reports whether a comment of a script has these words.
func scriptSays(t *testing.T, script, words string) bool {
	text, err := os.ReadFile(filepath.Join("../fsm/testdata", script))
	if !assert.NoError(t, err) {
		return false
	}
	for line := range strings.Lines(string(text)) {
		if words == "" || strings.HasPrefix(line, "#") && strings.Contains(line, words) {
			return true
		}
	}
	return false
}

// testsOf returns the tests of a package under every build tag, and their
// subtests: any string in a test may be the name of one.
func testsOf(t *testing.T, pkg string) map[string]bool {
	files, err := filepath.Glob(filepath.Join("..", pkg, "*_test.go"))
	require.NoError(t, err)
	found := map[string]bool{}
	for _, file := range files {
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for _, d := range parsed.Decls {
			f, ok := d.(*ast.FuncDecl)
			if !ok || f.Recv != nil {
				continue
			}
			found[f.Name.Name] = true
			ast.Inspect(f, func(n ast.Node) bool {
				if text, ok := n.(*ast.BasicLit); ok && text.Kind == token.STRING {
					found[f.Name.Name+"/"+strings.Trim(text.Value, "\"`")] = true
				}
				return true
			})
		}
	}
	return found
}
