// Package hocon reads HOCON, the format of ElasticMQ's configuration. It opens no file: an include from
// Java's classpath is skipped, and any other include is an error.
package hocon

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	maxDepth  = 64
	maxPasses = 16      // the longest chain of substitutions
	maxCopied = 1 << 20 // values and bytes that substitutions add to a file
)

// Value is an object, a list or a text. Numbers and booleans are texts. Null is a nil *Value.
type Value struct {
	Line   int
	Fields map[string]*Value // not nil in an object
	Items  []*Value          // not nil in a list
	Text   string
}

// Get returns the value at a path, or nil. v may be nil.
func (v *Value) Get(path ...string) *Value {
	for i := 0; i < len(path) && v != nil; i++ {
		v = v.Fields[path[i]]
	}
	return v
}

// IsText reports whether v is neither null, an object nor a list.
func (v *Value) IsText() bool { return v != nil && v.Fields == nil && v.Items == nil }

// Error is the first mistake in a file.
type Error struct {
	Line int
	Text string
}

func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Text) }

// Parse returns the root object of a file, or an *Error. env has the substitutions that the file lacks.
//
// A substitution stands for the final value of its path. So each pass over the text takes the values of
// the pass before, until they no longer change.
func Parse(text string, env func(name string) (string, bool)) (*Value, error) {
	var last *Value
	for range maxPasses {
		p := parser{rest: text, line: 1, last: last, env: env}
		root := p.root()
		if p.err == nil && !reflect.DeepEqual(root, last) {
			last = root
			continue
		}
		if err := cmp.Or(p.err, p.unresolved); err != nil {
			return nil, err
		}
		return root, nil
	}
	return nil, &Error{1, "substitutions refer to each other in a cycle, or in too long a chain"}
}

// parser makes one pass. After an error it is at the end of the text.
type parser struct {
	rest   string
	line   int
	last   *Value // the root of the pass before
	env    func(string) (string, bool)
	copied int

	err, unresolved *Error
}

var (
	quoted       = regexp.MustCompile(`^"(?:[^"\\\n]|\\.)*"`)
	tripleQuoted = regexp.MustCompile(`^(?s)""".*?"{3,}`)
	anyInclude   = regexp.MustCompile(`^include\s+["a-z]`)
	ofClasspath  = regexp.MustCompile(`^include\s+(?:classpath\(\s*"[^"]*"\s*\)|required\(\s*classpath\(\s*"[^"]*"\s*\)\s*\)|"application(?:\.conf)?")`)
)

func (p *parser) failf(format string, args ...any) {
	p.err, p.rest = cmp.Or(p.err, &Error{p.line, fmt.Sprintf(format, args...)}), ""
}

func (p *parser) want(what string) {
	if p.rest == "" {
		p.failf("want %s before the end of the file", what)
	}
	p.failf("want %s, not %.1q", what, p.rest)
}

// take skips a text if it comes next and is not empty.
func (p *parser) take(text string) (found bool) {
	if p.rest, found = strings.CutPrefix(p.rest, text); found {
		p.line += strings.Count(text, "\n")
	}
	return found && text != ""
}

// takeWord is like take for a key or a value, which must be UTF-8. A comment may have any bytes.
func (p *parser) takeWord(text string) bool {
	if !utf8.ValidString(text) {
		p.failf("the line is not UTF-8: save the file as UTF-8")
	}
	return p.take(text)
}

func isSpace(c rune) bool { return unicode.IsSpace(c) || c == '\ufeff' }

// space skips white space and a comment within the line, and returns the white space.
func (p *parser) space() string {
	rest := strings.TrimLeftFunc(p.rest, func(c rune) bool { return c != '\n' && isSpace(c) })
	space := p.rest[:len(p.rest)-len(rest)]
	p.rest = rest
	if p.take("#") || p.take("//") {
		comment, _, _ := strings.Cut(p.rest, "\n")
		p.take(comment)
	}
	return space
}

// lines is like space across lines, and reports whether a line has ended.
func (p *parser) lines() (ended bool) {
	for p.space(); p.take("\n"); p.space() {
		ended = true
	}
	return ended
}

// word reads a text. One without quotes also ends at the characters of stop, and is "" if there is none.
func (p *parser) word(stop string) (text string, inQuotes bool) {
	if strings.HasPrefix(p.rest, `"`) {
		if raw := tripleQuoted.FindString(p.rest); p.takeWord(raw) {
			return raw[3 : len(raw)-3], true
		}
		if raw := quoted.FindString(p.rest); json.Unmarshal([]byte(raw), &text) != nil || !p.takeWord(raw) {
			p.failf("a text in quotes has no end, or an invalid escape")
		}
		return text, true
	}
	text = p.rest
	for i, c := range text {
		if isSpace(c) || strings.ContainsRune("$\"{}[]:=,+#`^?!@*&\\"+stop, c) || strings.HasPrefix(text[i:], "//") {
			text = text[:i]
			break
		}
	}
	p.takeWord(text)
	return text, false
}

// path reads keys with dots between them.
func (p *parser) path() (keys []string) {
	for len(keys) == 0 || p.take(".") {
		var words []string
		for space := ""; ; space = p.space() {
			word, inQuotes := p.word(".")
			if word == "" && !inQuotes {
				break
			}
			words = append(words, space, word)
		}
		keys = append(keys, strings.Join(words, ""))
		if words == nil {
			p.want("a key")
		}
	}
	return keys
}

// sequence reads the fields of an object or the items of a list, up to end. "" is the end of the file.
func (p *parser) sequence(end string, element func()) {
	separated := true
	for p.lines(); p.err == nil && !p.take(end) && p.rest != end; p.lines() {
		if p.rest == "" {
			p.want(end)
		} else if !separated {
			p.want("a comma, a new line, or quotes around the value")
		}
		element()
		separated = p.lines()
		separated = p.take(",") || separated
	}
}

func (p *parser) root() *Value {
	root, end := p.asObject(nil), ""
	p.lines()
	if p.take("{") {
		end = "}"
	}
	p.sequence(end, func() { p.field(root, nil) })
	p.lines()
	if p.rest != "" {
		p.want("the end of the file")
	}
	return root
}

// asObject returns v if it is an object, or else a new one.
func (p *parser) asObject(v *Value) *Value {
	if v != nil && v.Fields != nil {
		return v
	}
	return &Value{Line: p.line, Fields: map[string]*Value{}}
}

// field reads a field into the object that has the path at.
func (p *parser) field(object *Value, at []string) {
	if anyInclude.MatchString(p.rest) {
		if !p.take(ofClasspath.FindString(p.rest)) {
			p.failf("an included file is not read: put its text here")
		}
		return
	}
	keys := p.path()
	for _, key := range keys[:len(keys)-1] {
		object.Fields[key] = p.asObject(object.Fields[key])
		object = object.Fields[key]
	}
	key, at := keys[len(keys)-1], slices.Concat(at, keys)
	p.lines()
	switch {
	case p.take("+="):
		list := cmp.Or(object.Fields[key], &Value{Line: p.line, Items: []*Value{}})
		if list.Items == nil {
			p.failf("+= needs a list")
		}
		p.item(list, at)
		object.Fields[key] = list
	case p.take("="), p.take(":"), strings.HasPrefix(p.rest, "{"):
		if v, defined := p.value(object.Fields[key], at); defined {
			object.Fields[key] = v
		}
	default:
		p.want("=, : or { after the key")
	}
}

func (p *parser) item(list *Value, at []string) {
	if v, defined := p.value(nil, append(at, "")); defined {
		list.Items = append(list.Items, v)
	}
}

// value reads and joins the parts of a value. Objects are merged into old, the field's value so far.
// The value is not defined if it has only substitutions that are missing.
func (p *parser) value(old *Value, at []string) (_ *Value, defined bool) {
	p.lines()
	if len(at) > maxDepth {
		p.failf("values are nested more than %d deep", maxDepth)
	}
	var object *Value
	var words []string
	v, begin, null := &Value{Line: p.line}, len(p.rest), false
	for space := ""; ; space = p.space() {
		var part *Value
		if p.take("{") {
			object = p.asObject(cmp.Or(object, old))
			p.sequence("}", func() { p.field(object, at) })
		} else if p.take("[") {
			part = &Value{Items: []*Value{}}
			p.sequence("]", func() { p.item(part, at) })
		} else if p.take("${") {
			part = p.substitution(old, at)
		} else if word, inQuotes := p.word(""); word != "" || inQuotes {
			part, null = &Value{Text: word}, word == "null" && !inQuotes
		} else {
			break
		}
		switch {
		case part == nil:
		case part.IsText():
			words = append(words, space+part.Text)
		case part.Fields != nil:
			object = p.merge(cmp.Or(object, old), part)
		case v.Items == nil:
			v.Items = part.Items
		default:
			v.Items = append(v.Items, part.Items...)
		}
	}
	switch {
	case len(p.rest) == begin:
		p.want("a value")
	case object != nil && v.Items != nil, words != nil && (object != nil || v.Items != nil):
		p.failf("want a comma or a new line between these values")
	case null && len(words) == 1:
		return nil, true
	}
	v.Text = strings.Join(words, "")
	return cmp.Or(object, v), object != nil || v.Items != nil || words != nil
}

// substitution returns a copy of the value that ${path} or ${?path} stands for, or nil.
func (p *parser) substitution(old *Value, at []string) *Value {
	optional := p.take("?")
	p.space()
	path := p.path()
	if !p.take("}") {
		p.want("}")
	}
	v, name := p.last.Get(path...), strings.Join(path, ".")
	if len(path) >= len(at) && slices.Equal(path[:len(at)], at) { // a field refers to its own earlier value
		v = old.Get(path[len(at):]...)
	}
	if text, set := p.env(name); v == nil && set && p.last != nil {
		v = &Value{Text: text}
	}
	if v == nil && !optional {
		p.unresolved = cmp.Or(p.unresolved, &Error{p.line, fmt.Sprintf("%.64q has no value: set this environment variable", name)})
	}
	return p.merge(nil, v)
}

// merge returns a copy of from. If both are objects, it copies the fields into to.
func (p *parser) merge(to, from *Value) *Value {
	if from == nil || p.err != nil {
		return nil
	}
	if p.copied += 1 + len(from.Text) + len(from.Items) + len(from.Fields); p.copied > maxCopied {
		p.failf("substitutions make the file too large")
	}
	if from.Fields != nil {
		to = p.asObject(to)
		for key, v := range from.Fields {
			to.Fields[key] = p.merge(to.Fields[key], v)
		}
		return to
	}
	to = &Value{Line: from.Line, Text: from.Text, Items: slices.Clone(from.Items)}
	for i, v := range to.Items {
		to.Items[i] = p.merge(nil, v)
	}
	return to
}
