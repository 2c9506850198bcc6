package rabbitmq

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// An export of RabbitMQ is one object of JSON, such as {"queues": [...], "bindings": [...]}. Mistakes and
// notes must name their lines, which package json does not report. So a splitter first cuts the file into
// sections, one for each key at the top, and each list into items with their lines. The items stay raw JSON
// until each or value decodes them, so a mistake in one item does not hide the others.

// maxEntries bounds the keys at the top of a file and the entries of their lists, together.
const maxEntries = 500_000

var errTooMany = fmt.Errorf("the file has more than %d entries: export one vhost at a time", maxEntries)

// section is a key at the top of a file. It has items if its value is a list, and otherwise a text.
type section struct {
	item
	key   string
	items []item
}

// item is a value of JSON, and the line in which it begins.
type item struct {
	line int
	text json.RawMessage
}

// empty reports whether the value is missing, null, or an empty list or object.
func (s section) empty() bool {
	return len(s.items) == 0 && slices.Contains([]string{"", "null", "{}"}, string(s.text))
}

// typicalKeys are keys that only the entries of RabbitMQ have.
var typicalKeys = []string{"vhost", "destination_type", "password", "password_hash"}

// Recognize reports whether a file has definitions of RabbitMQ, even if it is damaged further down.
// FerryMQ's own format may be JSON too, and ownKeys are the keys that only that format has.
//
//   - A key that only RabbitMQ has decides at once: at the top of the file, or in the first entry of a
//     list.
//   - The keys vhosts, policies and durable count only in a file without ownKeys. Both formats have the
//     first two, and durable is a likely slip in a file of FerryMQ's.
//   - A file that is damaged within its users counts as RabbitMQ's.
func Recognize(text []byte, ownKeys []string) bool {
	all, mistake := split(text)
	if mistake != nil && len(all) > 0 && all[len(all)-1].key == "users" {
		return true // otherwise the parser of YAML gets the file, and its error may quote a password
	}
	var hasSharedKey, hasOwnKey bool
	for _, s := range all {
		hasSharedKey = hasSharedKey || s.key == "vhosts" || s.key == "policies"
		hasOwnKey = hasOwnKey || slices.Contains(ownKeys, s.key)
		if slices.Contains([]string{"rabbit_version", "rabbitmq_version", "original_vhost_name", "global_parameters"}, s.key) {
			return true
		}
		for i, it := range s.items {
			var entry map[string]json.RawMessage
			// In FerryMQ's format, a key with x- may have any content. After an own key, only a first entry can
			// still decide.
			if strings.HasPrefix(s.key, "x-") || (i > 0 && hasOwnKey) || json.Unmarshal(it.text, &entry) != nil {
				break
			}
			has := func(key string) bool { return entry[key] != nil }
			if i == 0 && s.key != "policies" && slices.ContainsFunc(typicalKeys, has) { // FerryMQ's policies have the key vhost too
				return true
			}
			hasSharedKey = hasSharedKey || has("durable")
			hasOwnKey = hasOwnKey || slices.ContainsFunc(ownKeys, has)
		}
	}
	return hasSharedKey && !hasOwnKey
}

// quotedCharacter finds what an error of package json repeats of the file, which may be a part of a password.
// Without it, "invalid character 'x' after object key" becomes "invalid character after object key".
var quotedCharacter = regexp.MustCompile(` '(\\.[^']*|[^'])'| in literal .*`)

// splitFile returns the sections of one file, whose first line has the number firstLine. After a mistake,
// it returns the sections up to there.
func splitFile(text []byte, firstLine int) ([]section, *Remark) {
	text = standardize(text) // turns comments, single quotes and the like into strict JSON, and keeps the lines
	s := splitter{in: json.NewDecoder(bytes.NewReader(text)), text: text, line: firstLine}
	err := s.file()
	if err == nil {
		return s.sections, nil
	}
	if errors.Is(err, errTooMany) {
		return s.sections, &Remark{s.line, err.Error()}
	}
	// The offset in an error of the decoder does not count from the beginning of the file. So Unmarshal parses the
	// text again, to find the position.
	offset := len(text)
	if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(text, &struct{}{})); ok {
		offset, err = int(syntax.Offset), errors.New(quotedCharacter.ReplaceAllString(syntax.Error(), ""))
	}
	// The offset is that after the wrong byte, which may itself be a line break.
	line := firstLine + bytes.Count(text[:max(offset-1, 0)], []byte("\n"))
	return s.sections, &Remark{line, fmt.Sprintf("invalid JSON at byte %d: %v", offset, err)}
}

// splitter reads the sections of a file, and counts its lines.
type splitter struct {
	in       *json.Decoder
	text     []byte
	offset   int // up to which the lines are counted
	line     int
	entries  int // keys and items so far, for maxEntries
	sections []section
}

// peek returns the first byte of the next value, or 0, and moves line to it.
func (s *splitter) peek() byte {
	rest := bytes.TrimLeft(s.text[s.in.InputOffset():], " \t\r\n,:")
	next := len(s.text) - len(rest)
	s.line += bytes.Count(s.text[s.offset:next], []byte("\n"))
	s.offset = next
	if len(rest) == 0 {
		return 0
	}
	return rest[0]
}

// file reads the object that is the whole file, and makes a section of each key.
func (s *splitter) file() error {
	if first, err := s.in.Token(); err != nil || first != json.Delim('{') {
		return errors.New("want an object")
	}
	for s.in.More() {
		key, err := s.in.Token()
		if err != nil {
			return err
		}
		if s.entries++; s.entries > maxEntries {
			return errTooMany
		}
		name, _ := key.(string) // the decoder allows no other key
		s.sections = append(s.sections, section{key: name})
		if err := s.value(&s.sections[len(s.sections)-1]); err != nil {
			return err
		}
	}
	if _, err := s.in.Token(); err != nil { // the closing }
		return err
	}
	if _, err := s.in.Token(); !errors.Is(err, io.EOF) {
		return errors.New("want the end of the file")
	}
	return nil
}

// value reads the value of a key: a list into to.items, and anything else into to.text.
func (s *splitter) value(to *section) error {
	first := s.peek()
	to.line = s.line
	if first != '[' {
		return s.in.Decode(&to.text)
	}
	if _, err := s.in.Token(); err != nil { // the opening [
		return err
	}
	for s.in.More() {
		if s.entries++; s.entries > maxEntries {
			return errTooMany
		}
		s.peek()
		it := item{line: s.line} // peek has moved the line to the item
		if err := s.in.Decode(&it.text); err != nil {
			return err
		}
		to.items = append(to.items, it)
	}
	_, err := s.in.Token() // the closing ]
	return err
}

// each decodes the list under a key, and calls f with each entry that has no mistake. The reader has the sections
// of the file, and collects the mistakes.
func each[T any](r *reader, key string, f func(line int, entry T)) {
	s := r.sections[key]
	if s.text != nil && !s.empty() { // only a value that is no list has a text
		r.failf(s.line, "%s: want a list", key)
	}
	for i, it := range s.items {
		var entry T
		if r.decode(fmt.Sprintf("%s, entry %d", key, i+1), it, &entry) {
			f(it.line, entry)
		}
	}
}

// value returns the value of a key at the top of the file, or zero.
func value[T any](r *reader, key string) (v T) {
	if s := r.sections[key]; s.text != nil {
		r.decode(key, s.item, &v)
	}
	return v
}

// wanted has the words for each type of value, for a mistake such as "want a number".
var wanted = map[reflect.Kind]string{reflect.String: "a text", reflect.Bool: "true or false", reflect.Float64: "a number",
	reflect.Struct: "an object", reflect.Map: "an object"}

// decode reports whether an item fits into a value, and otherwise adds a mistake.
func (r *reader) decode(path string, it item, into any) bool {
	err := json.Unmarshal(it.text, into)
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		if e.Field != "" {
			// Only the last part of the field's path is shown, which is the key with the wrong value.
			path += ": " + e.Field[strings.LastIndexByte(e.Field, '.')+1:]
		}
		r.failf(it.line, "%s: want %s", path, wanted[e.Type.Kind()])
	} else if err != nil {
		r.failf(it.line, "%s: %v", path, err)
	}
	return err == nil
}

// object is an object of JSON. RabbitMQ writes some empty ones as [].
type object[T any] struct{ value T }

func (o *object[T]) UnmarshalJSONFrom(in *jsontext.Decoder) error {
	text, err := in.ReadValue()
	if err != nil || len(bytes.Trim(text, "[] \t\r\n")) == 0 {
		return err
	}
	err = json.Unmarshal(text, &o.value)
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok && e.Field == "" {
		e.Field = in.StackPointer().LastToken() // package json adds no field to the errors of this method
	}
	return err
}
