package definitions

import (
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/textfile"
)

// Read parses a file of definitions, and checks all that needs no cluster. The file is YAML or JSON, in
// UTF-8, or in UTF-16 with a byte-order mark. name is its name in mistakes. The error is an *Error.
//
// If name ends in ".conf", the file may also be ElasticMQ's configuration, which can refer to environment variables.
func Read(name string, data []byte) (*Document, error) {
	d, err := ReadWithin(name, data, Limits{})
	if err != nil && strings.HasSuffix(strings.ToLower(name), ".conf") {
		return readElasticMQ(name, data, err) // err may be returned if the file is not ElasticMQ's either
	}
	if err == nil && d.ofRabbitMQ {
		d.noteSkipped()
	}
	return d, err
}

// ReadWithin is like Read. A file that needs more than the limits allow has a mistake that says so.
// It is for files of other people, so it reads neither ElasticMQ's configuration nor the environment.
func ReadWithin(name string, data []byte, limits Limits) (*Document, error) {
	d, r := &Document{File: name}, newReader()
	r.limits = limits
	// The memory is estimated before parsing, because the parser has no limit of its own.
	if text, ok := decode(&r.mistakes, data); ok && r.take(textCopies*len(text)+valueBytes*countValues(text)) {
		switch line := textfile.InvalidLine(text); {
		case line > 0:
			r.atLine(line, notUTF8)
		case isRabbitMQ(text):
			readRabbitMQ(r, text, d)
		default:
			readYAML(r, text, d)
		}
		check(&r.mistakes, d)
	}
	if err := r.err(name, client.ErrInvalid); err != nil {
		return nil, err
	}
	return d, nil
}

// reader fills a Document from the tree that parse.go makes of a file. For each key it finds the field in
// the tables of fields.go, which reads the value. After a mistake it goes on, so that it finds them all.
type reader struct {
	mistakes
	path string // to the value that is read, such as "queue orders: lease: "

	limits Limits
	taken  int // bytes of memory that take (limits.go) has counted so far
}

func newReader() *reader { return &reader{mistakes: mistakes{unread: map[int]bool{}}} }

// failf adds a mistake for a value that cannot be read. Later checks add no further mistakes for its line.
func (r *reader) failf(line int, format string, args ...any) {
	r.unread[line] = true
	r.atLine(line, "%s%s", r.path, fmt.Sprintf(format, args...))
}

// check reports whether err is nil, and otherwise adds it.
func (r *reader) check(n *yaml.Node, err error) bool {
	if err != nil {
		r.failf(n.Line, "%v", err)
	}
	return err == nil
}

// extensionPrefix begins the keys of a file that are ignored. They are a place for anchors.
const extensionPrefix = "x-"

func readYAML(r *reader, text []byte, d *Document) {
	root := parse(r, text)
	if root == nil {
		return
	}
	if root.Kind != yaml.MappingNode {
		r.failf(root.Line, "want lists such as `queues:`, as `ferry export` prints them")
		return
	}
	entries := slices.DeleteFunc(r.entries(root), func(e entry) bool { return strings.HasPrefix(e.key, extensionPrefix) })
	readFields(r, "file", d, sections, entries)
}

// readList adds the definitions of a list to all. An empty list leaves a slice that is not nil.
func readList[T any, P definition[T]](r *reader, kind string, all *[]T, fields []field[T], n *yaml.Node) {
	switch {
	case n.ShortTag() == tagNull: // a key without a value counts as no list
		return
	case n.Kind != yaml.SequenceNode:
		r.failf(n.Line, "want a list in which each %s begins with `- %s:`", kind, fields[0].key)
		return
	case *all == nil:
		*all = []T{}
	}
	for _, item := range n.Content {
		if r.enough() {
			return
		}
		r.path = kind + ": "
		if item.Kind != yaml.MappingNode {
			r.failf(item.Line, "want `- %s: ...`, with further keys below it", fields[0].key)
			continue
		}
		// Find the name first, so that mistakes in the keys before it can name the definition too.
		for pair := range slices.Chunk(item.Content, 2) {
			if pair[0].Value == "name" && pair[1].Value != "" {
				r.path = kind + " " + shortened(printable(pair[1].Value), maxShownBytes) + ": "
			}
		}
		var x T
		at := Position{Line: item.Line, keys: readFields(r, kind, &x, fields, r.entries(item))}
		*P(&x).position() = at
		if isComplete(r, &x, fields, at) {
			*all = append(*all, x)
		}
	}
}

// isComplete reports whether a definition has the keys without which it cannot be checked.
func isComplete[T any](r *reader, x *T, fields []field[T], at Position) bool {
	complete := true
	for _, f := range fields {
		// A file must give the keys with these roles. write returns nil if the value is empty.
		if (f.role == roleName || f.role == roleNeeded) && f.write(x) == nil {
			complete = false
			// A value that could not be read has its mistake already.
			if !at.gives(f.key) || !r.unread[at.lineOf(f.key)] {
				r.failf(at.lineOf(f.key), "%s is missing", f.key)
			}
		}
	}
	return complete
}

// readFields reads the entries into x, and returns the line of each key.
func readFields[T any](r *reader, kind string, x *T, fields []field[T], entries []entry) map[string]int {
	lines, path := map[string]int{}, r.path
	for _, e := range entries {
		if r.enough() {
			break
		}
		i := slices.IndexFunc(fields, func(f field[T]) bool { return f.key == e.key })
		if i < 0 {
			r.atLine(e.line, "%sunknown key %.64q: %s", path, e.key, adviseKey(kind, e.key, keysOf(fields)))
			continue
		}
		lines[e.key], r.path = e.line, path+e.key+": "
		fields[i].read(r, x, e.value)
		r.path = path
	}
	return lines
}

// entry is a key of a mapping with its value.
type entry struct {
	key   string
	line  int
	value *yaml.Node
}

// entries returns the entries of a mapping. YAML's merge key "<<" includes other mappings. Their entries
// come last, and only those with keys that the mapping does not have yet.
func (r *reader) entries(n *yaml.Node) (all []entry) {
	if n.Kind != yaml.MappingNode {
		if n.ShortTag() != tagNull {
			r.failf(n.Line, "want `key: value` lines")
		}
		return nil
	}
	lines := map[string]int{} // the line of each key so far
	var merged []*yaml.Node
	for pair := range slices.Chunk(n.Content, 2) {
		key, value := pair[0], pair[1]
		switch {
		case key.Tag == tagMerge && value.Kind == yaml.SequenceNode:
			merged = append(merged, value.Content...)
		case key.Tag == tagMerge:
			merged = append(merged, value)
		default:
			text, ok := r.text(key)
			if first, again := lines[text]; ok && again {
				r.atLine(key.Line, "%sthe key %.64q is given twice, first in line %d", r.path, text, first)
			} else if ok {
				lines[text], all = key.Line, append(all, entry{text, key.Line, value})
			}
		}
	}
	for _, other := range merged {
		for _, e := range r.entries(other) {
			if _, has := lines[e.key]; !has {
				lines[e.key], all = e.line, append(all, e)
			}
		}
	}
	return all
}

// text returns a single value as it is written, so that 1.10 and 007 stay what they are.
func (r *reader) text(n *yaml.Node) (string, bool) {
	switch tag := n.ShortTag(); {
	case n.Kind != yaml.ScalarNode:
		r.failf(n.Line, "want one value; a text with brackets, braces or a colon needs quotes")
	case tag == tagNull:
		r.failf(n.Line, "the value is missing; the text null, and one that begins with #, need quotes")
	case tag == tagBinary:
		data, err := parseBase64(n.Value)
		return string(data), r.check(n, err)
	case !strings.HasPrefix(tag, "!!"): // YAML's own tags begin with !!
		r.failf(n.Line, "the tag %.64q is unknown here; a text that begins with ! needs quotes", tag)
	default:
		return n.Value, true
	}
	return "", false
}

// texts reads a list of texts, or a single one.
func (r *reader) texts(n *yaml.Node) (all []string) {
	items := n.Content
	if n.Kind != yaml.SequenceNode {
		items = []*yaml.Node{n}
	}
	for _, item := range items {
		if text, ok := r.text(item); ok {
			all = append(all, text)
		}
	}
	return all
}
