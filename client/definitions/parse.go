package definitions

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"regexp"
	"sort"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/textfile"
)

// This file turns the bytes of a file into a tree of YAML nodes, in three steps. decode converts the file
// to UTF-8. parse reads it as JSON or YAML, and explainSyntax turns an error of the parser into advice for
// the right line. Then an expander replaces each alias (*name) by the value of its anchor (&name).
//
// Aliases that refer to each other can make a small file enormous. So the tree has a largest depth, and a
// largest weight, which is a measure of its size.

// MaxBytes is the size of the largest file that Read accepts.
const MaxBytes = 32 << 20

const (
	maxDepth = 64
	// aliasWeight is how much aliases may add to a file. A node weighs 1, and 1 more for each bytesPerWeight.
	aliasWeight    = 1 << 20
	bytesPerWeight = 16
)

const notUTF8 = "the line is not UTF-8: save the file as UTF-8"

// decode returns a file without a byte-order mark, and converts UTF-16 to UTF-8.
func decode(m *mistakes, data []byte) (text []byte, ok bool) {
	if len(data) > MaxBytes {
		m.atLine(0, "the file is larger than %v: split it by prefixes", bytesize.Bytes(MaxBytes))
		return nil, false
	}
	text = textfile.Decode(data)
	if bytes.IndexByte(text, 0) >= 0 {
		m.atLine(0, "the file is binary, UTF-32, or UTF-16 without a byte-order mark: save it as UTF-8")
		return nil, false
	}
	return text, true
}

// parse returns the only document of a file, or nil if it has none or cannot be read.
func parse(r *reader, text []byte) *yaml.Node {
	root := parseJSON(text)
	if root == nil {
		root = parseYAML(r, text)
	}
	// The file's own nodes use up weight too. len(text) allows for them.
	e := expander{r, aliasWeight + len(text)}
	// The root has the depth 0, and no alias has led to it.
	if root == nil || !e.expand(root, root.Line, 0, false) {
		return nil
	}
	return root
}

// parseYAML returns the root of the only YAML document that is not empty. It returns nil if there is none, or after
// a mistake.
func parseYAML(r *reader, text []byte) (root *yaml.Node) {
	for in := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var doc yaml.Node
		switch err := in.Decode(&doc); {
		case errors.Is(err, io.EOF):
			return root
		case err != nil:
			explainSyntax(&r.mistakes, string(text), err)
			return nil
		case len(doc.Content) == 0 || doc.Content[0].ShortTag() == tagNull: // an empty document, as after a final ---
		case root != nil:
			r.atLine(doc.Line, "`---` begins a second YAML document, but all definitions must be in one: join their lists")
			return nil
		default:
			root = doc.Content[0]
		}
	}
}

// errorPrefix matches the beginning of an error of the parser.
var errorPrefix = regexp.MustCompile(`^yaml: (line \d+: )?`)

const (
	misplaced   = "the line does not fit those above it: check its indentation and its quotes"
	needsQuotes = "a text that begins with * or > needs quotes"
)

// syntaxCauses has the usual cause of those errors of the parser that do not name it.
var syntaxCauses = map[string]string{
	"did not find expected key":                             misplaced,
	"did not find expected '-' indicator":                   misplaced,
	"did not find expected alphabetic or numeric character": needsQuotes,
	"did not find expected comment or line break":           needsQuotes,
	"found character that cannot start any token":           "indent with spaces, not tabs; a text that begins with @ % or ` needs quotes",
	"could not find expected ':'":                           "want `key: value`, not other text or the marks of a merge conflict",
}

// explainSyntax adds a mistake for an error of the parser. It does not use the parser's line, which can be
// missing, or that of the enclosing list.
func explainSyntax(m *mistakes, text string, err error) {
	cause := errorPrefix.ReplaceAllString(err.Error(), "")
	m.atLine(firstLineWith(err, text), "invalid YAML: %s", cmp.Or(syntaxCauses[cause], cause))
}

// firstLineWith returns the smallest number of lines of text for which the parser gives this error.
//
// It makes a binary search, and parses the beginning of text up to the end of a line in each step.
func firstLineWith(err error, text string) int {
	length := sort.Search(len(text), func(n int) bool {
		rest, _, _ := strings.Cut(text[n:], "\n")
		for in := yaml.NewDecoder(strings.NewReader(text[:n+len(rest)])); ; {
			if e := in.Decode(new(yaml.Node)); e != nil {
				return e.Error() == err.Error()
			}
		}
	})
	return 1 + strings.Count(text[:length], "\n")
}

// expander replaces aliases by the nodes that they stand for.
type expander struct {
	*reader
	weight int // that further nodes may still have
}

// expand reports whether the tree stays within its bounds. An alias that contains itself exceeds the depth.
// line is the line that a mistake names. repeated says that an alias has led to the node.
func (e *expander) expand(n *yaml.Node, line, depth int, repeated bool) bool {
	// The memory of the file's own nodes was counted before parsing. Only the repetitions are new. take
	// counts them against the reader's memory limit, and adds a mistake if they exceed it.
	if repeated && !e.take(valueBytes+len(n.Value)) {
		return false
	}
	e.weight -= 1 + len(n.Value)/bytesPerWeight
	if e.weight < 0 {
		e.atLine(line, "the aliases repeat too much: they may add about a million values to a file")
		return false
	}
	if depth > maxDepth {
		e.atLine(line, "the values are nested more than %d deep, or an alias contains itself", maxDepth)
		return false
	}
	for i, child := range n.Content {
		// An anchor comes before its aliases, so the larger line is that of the alias. A mistake names that line.
		line = max(line, child.Line)
		if child.Kind == yaml.AliasNode {
			n.Content[i] = child.Alias
		}
		if !e.expand(n.Content[i], line, depth+1, repeated || child.Kind == yaml.AliasNode) {
			return false
		}
	}
	return true
}
