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

	"github.com/ferrymq/ferrymq/design"
)

// TestCallsOfChoosing checks that the Go functions and fields named in choosing.md and by
// ferry choose exist. A test in cmd/ferry/internal/cli runs their commands.
func TestCallsOfChoosing(t *testing.T) {
	text, err := os.ReadFile("guides/choosing.md")
	require.NoError(t, err)
	for _, p := range design.Patterns {
		text = append(text, "| "+p.Call+" |\n"...)
	}
	names := declared(t, "../client")
	calls := regexp.MustCompile(`\b(client|conn|tx|d)\.([A-Z]\w+)`).FindAllStringSubmatch(string(text), -1)
	require.Greater(t, len(calls), 30, "calls were not found")
	of := map[string]string{"client": "", "conn": "Conn.", "tx": "Tx.", "d": "Delivery."}
	for _, c := range calls {
		assert.True(t, names[of[c[1]]+c[2]], "there is no %s", c[0])
	}
	for _, c := range regexp.MustCompile("`client\\.(\\w+)` with ([^;|]*)").FindAllStringSubmatch(string(text), -1) {
		for _, field := range regexp.MustCompile("`([A-Z]\\w+)").FindAllStringSubmatch(c[2], -1) {
			assert.True(t, names[c[1]+"."+field[1]], "client.%s has no %s", c[1], field[1])
		}
	}
}

// TestThroughputOfDesign checks that ferry design expects of a cluster what performance.md says.
func TestThroughputOfDesign(t *testing.T) {
	text, err := os.ReadFile("reference/performance.md")
	require.NoError(t, err)
	figure := design.Number(design.AssumedThroughput)
	require.Regexp(t, `256 in flight each \| [\d,]+ \| `+figure+` \|`, string(text), "the column of AMQP")
	require.Contains(t, read(t, "guides/choosing.md"), "assumes "+figure+" messages")
}

// TestTablesOfChoosing checks that each table has a heading and at least one row. A row
// alone, or after an empty line, would be shown as text.
func TestTablesOfChoosing(t *testing.T) {
	text, err := os.ReadFile("guides/choosing.md")
	require.NoError(t, err)
	tables := 0
	for block := range strings.SplitSeq(string(text), "\n\n") {
		lines := strings.Split(strings.TrimSpace(block), "\n")
		if !strings.HasPrefix(lines[0], "|") {
			continue
		}
		tables++
		if assert.Greater(t, len(lines), 2, block) {
			assert.Regexp(t, `^\|( --- \|)+$`, lines[1], "no table begins with: %s", lines[0])
		}
	}
	require.Greater(t, tables, 5, "tables were not found")
}

// declared returns the names that a package declares: Name, Type.Method and Type.Field.
func declared(t *testing.T, dir string) map[string]bool {
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)
	names := map[string]bool{}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		ast.Inspect(parsed, func(n ast.Node) bool { name(n, names); return true })
	}
	return names
}

func name(n ast.Node, names map[string]bool) {
	switch n := n.(type) {
	case *ast.FuncDecl:
		of := ""
		if n.Recv != nil {
			of = typeName(n.Recv.List[0].Type) + "."
		}
		names[of+n.Name.Name] = true
	case *ast.ValueSpec:
		for _, id := range n.Names {
			names[id.Name] = true
		}
	case *ast.TypeSpec:
		names[n.Name.Name] = true
		s, ok := n.Type.(*ast.StructType)
		if !ok {
			return
		}
		for _, f := range s.Fields.List {
			for _, id := range f.Names {
				names[n.Name.Name+"."+id.Name] = true
			}
		}
	}
}

func typeName(e ast.Expr) string {
	if p, ok := e.(*ast.StarExpr); ok {
		e = p.X
	}
	if id, ok := e.(*ast.Ident); ok {
		return id.Name
	}
	return ""
}
