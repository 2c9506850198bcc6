package remedy

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const root = "../../.."

// advice is a text that an operator may read. Values that the program puts into it are %s.
type advice struct{ file, text string }

var (
	// A command that destroys something, or the same advice in words.
	destroys = regexp.MustCompile(`ferry (` + strings.Join(slices.Sorted(maps.Keys(losses)), "|") + `)\b|(?i)` +
		`(^|[.;:,|] |\b(or|and|then|first) )(purge|delete|wipe|restore a backup|remove (the |this )?(node|server|old one)|empty (the|its) (data )?directory)[ .,]|` +
		`\bwith an empty (data )?(directory|one)\b|\bnot come back, remove\b`)
	saysLoss = regexp.MustCompile(`\b(permanently|loses?|(is|are|be) lost)\b`)

	// A command with a value that did not go through Command.
	unquoted = regexp.MustCompile(`\bferry (access|backup|breaker|cluster|connection|consumer?|design|dlq|doctor|explain|group|log|message|` +
		`publish|queue|reply|request|secure|server|shard|tenant|topic|trace|user)( [a-z-]+)*( --?[a-z-]+| [A-Z]+)* (%(\[\d\])?[sv]|\{\{)`)
)

// mentions are texts that name such a command and do not advise it.
var mentions = []string{"`ferry cluster recover` was interrupted"}

func (a advice) fault() string {
	text := strings.ReplaceAll(a.text, "`", "")
	switch {
	case slices.ContainsFunc(mentions, func(m string) bool { return strings.HasPrefix(a.text, m) }):
	case unquoted.MatchString(text):
		return "it puts a name into a command without remedy.Ferry"
	case len(strings.Fields(text)) > 3 && destroys.MatchString(text) && !saysLoss.MatchString(text): // shorter texts name operations
		return `it advises "` + destroys.FindString(text) + `" and does not say what is lost, or deleted permanently`
	}
	return ""
}

func TestAdviceSaysWhatItDestroysAndQuotesNames(t *testing.T) {
	all := slices.Concat(adviceOfProgram(t), linesOf(t, "console/web/*.html", ""), linesOf(t, "docs/operations/monitoring/ferry.rules.yml", ""),
		linesOf(t, "docs/operations/monitoring.md", ""), linesOf(t, "docs/reference/server.md", ""), linesOf(t, "docs/reference/image.md", ""),
		linesOf(t, "docs/operations/clustering.md", ""))
	destructive := 0
	for _, a := range all {
		assert.Empty(t, a.fault(), "%s: %s", a.file, a.text)
		if destroys.MatchString(a.text) {
			destructive++
		}
	}
	require.Greater(t, destructive, 15, "the advice was not found")
	for name, loss := range losses {
		assert.Regexp(t, saysLoss, loss, name)
	}
}

func TestUnsafeAdviceIsFound(t *testing.T) {
	for _, text := range []string{
		"Start a consumer: ferry consume jobs --follow", "Start it. If it will not come back, remove it.", "Consume or purge messages.",
		"If the queue is not used any more, delete it.", "Start the node with an empty data directory.", "see `ferry queue show %s`",
	} {
		assert.NotEmpty(t, advice{text: text}.fault(), text)
	}
}

// linesOf returns the lines of files that begin with a prefix.
func linesOf(t *testing.T, pattern, prefix string) (all []advice) {
	files, err := filepath.Glob(filepath.Join(root, pattern))
	require.NoError(t, err)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for line := range strings.Lines(string(text)) {
			if strings.HasPrefix(line, prefix) {
				all = append(all, advice{file, line})
			}
		}
	}
	require.NotEmpty(t, all, pattern)
	return all
}

// adviceOfProgram returns the texts in the source code: errors, log lines, findings and explanations.
func adviceOfProgram(t *testing.T) (all []advice) {
	for _, dir := range []string{"broker", "client", "cluster", "cmd", "console", "design", "fsm", "server/config", "protocols/door",
		"internal/admin/health", "server/secure", "protocols", "server", "transport"} {
		require.NoError(t, filepath.WalkDir(filepath.Join(root, dir), func(file string, _ fs.DirEntry, err error) error {
			lesson := strings.HasSuffix(filepath.ToSlash(file), "design/patterns.go") // examples of features, with queues of their own
			if err != nil || lesson || !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go") || strings.Contains(file, "testdata") {
				return err
			}
			source, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			ast.Inspect(source, func(n ast.Node) bool {
				if isHelp(n) {
					return false
				}
				text, ok := textOf(n)
				if ok {
					all = append(all, advice{file, text})
				}
				return !ok
			})
			return nil
		}))
	}
	return all
}

// isHelp reports whether a node describes a command or a flag to a user who has chosen it already.
func isHelp(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.KeyValueExpr:
		key, ok := n.Key.(*ast.Ident)
		return ok && slices.Contains([]string{"Use", "Short", "Long", "Example"}, key.Name)
	case *ast.CallExpr:
		if f, ok := n.Fun.(*ast.Ident); ok && f.Name == "group" {
			return true
		}
		f, ok := n.Fun.(*ast.SelectorExpr)
		return ok && (f.Sel.Name == "Bool" || strings.HasSuffix(f.Sel.Name, "Var"))
	}
	return false
}

// textOf returns the text of a string literal, or of a sum that contains one.
func textOf(n ast.Node) (text string, ok bool) {
	switch n := n.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(n.Value)
		return text, err == nil
	case *ast.BinaryExpr:
		x, isX := textOf(n.X)
		y, isY := textOf(n.Y)
		return x + y, n.Op == token.ADD && (isX || isY)
	case *ast.CallExpr:
		if f, ok := n.Fun.(*ast.SelectorExpr); ok && f.Sel.Name == "Sprintf" {
			text, _ := textOf(n.Args[0])
			return text, false // its arguments may be texts too
		}
	}
	return "%s", false
}
