package definitions

import (
	"bytes"
	"encoding/json/jsontext"

	"go.yaml.in/yaml/v3"
)

// parseJSON returns the tree of a file that is one object of JSON, and otherwise nil. The tree has the
// nodes of YAML, with their lines, so that one reader serves both formats. The parser of YAML cannot do
// this itself: it refuses some valid JSON, such as \/ and surrogate pairs.
func parseJSON(text []byte) *yaml.Node {
	repeats := jsontext.AllowDuplicateNames(true) // reader.entries reports a repeated key, with its lines
	if v := jsontext.Value(text); v.Kind() != '{' || !v.IsValid(repeats) {
		return nil
	}
	in := jsontext.NewDecoder(bytes.NewReader(text), repeats)
	open := []*yaml.Node{{}} // the objects and arrays that are not closed yet, after a parent for the root
	for line := 1; ; {
		from := in.InputOffset()
		token, err := in.ReadToken()
		if err != nil { // the end, since the text is valid
			return open[0].Content[0]
		}
		line += bytes.Count(text[from:in.InputOffset()], []byte("\n"))
		n, parent := &yaml.Node{Kind: yaml.ScalarNode, Line: line}, open[len(open)-1]
		switch token.Kind() {
		case '}', ']':
			open = open[:len(open)-1]
			continue
		case '{':
			n.Kind, open = yaml.MappingNode, append(open, n)
		case '[':
			n.Kind, open = yaml.SequenceNode, append(open, n)
		case '"': // the style keeps a text such as "1" from getting the tag of a number
			n.Value, n.Style = token.String(), yaml.DoubleQuotedStyle
		default: // a number, true, false or null
			n.Value = token.String()
		}
		// ShortTag derives the tag from the kind, the style and the value.
		n.Tag, parent.Content = n.ShortTag(), append(parent.Content, n)
	}
}
