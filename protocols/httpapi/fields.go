package httpapi

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
)

// field is a parameter of a URL, or a member of a JSON object.
type field struct {
	name     string
	kind     kind
	min, max int64 // of a number; max also limits the bytes of a text and the items of a list
	required bool
	items    fields // of the objects in a list

	check     func(any) error      // a further check of the value, or nil
	orText    *field               // reads a rate that is given as a text, or nil
	attribute *attribute.Attribute // that it sets in a message, or nil
}

// kind says how a field is written. The comments name the type of its value.
type kind uint8

const (
	textKind    kind = iota // string
	numberKind              // int64
	booleanKind             // bool
	bodyKind                // []byte, from a text
	base64Kind              // []byte
	headerKind              // client.Header
	listKind                // []values
)

// maxItems limits the items of a list, in requests and answers.
const maxItems = 1000

func text(name string) *field    { return &field{name: name, max: client.MaxTextBytes} }
func boolean(name string) *field { return &field{name: name, kind: booleanKind} }

func number(name string, least, most int64) *field {
	return &field{name: name, kind: numberKind, min: least, max: most}
}

func millis(name string, most time.Duration) *field { return number(name, 0, most.Milliseconds()) }

func list(name string, items ...fields) *field {
	return &field{name: name, kind: listKind, max: maxItems, items: slices.Concat(items...)}
}

func required(f *field) *field {
	f.required = true
	return f
}

// checked adds a check of the client to a text.
func checked(f *field, check func(string) error) *field {
	f.check = func(v any) error {
		err := check(v.(string))
		if e, ok := errors.AsType[*client.Error](err); ok {
			return errors.New(e.Detail)
		}
		return err
	}
	return f
}

// parse returns the value of a text, number or boolean.
func (f *field) parse(s string) (v any, err error) {
	switch f.kind {
	case numberKind:
		v, err = f.parseNumber(s)
	case booleanKind:
		v = s == "true"
		if s != "true" && s != "false" {
			err = fmt.Errorf("%s is neither true nor false", quote(s))
		}
	default:
		v, err = s, checkText(s, f.max)
	}
	if err == nil && f.check != nil {
		err = f.check(v)
	}
	return v, err
}

func (f *field) parseNumber(s string) (int64, error) {
	const longest = len("-9223372036854775808")
	n, err := strconv.ParseInt(s[:min(len(s), longest+1)], 10, 64)
	switch {
	case err == nil && len(s) <= longest && n >= f.min && n <= f.max:
		return n, nil
	case f.max == math.MaxInt64:
		return 0, fmt.Errorf("%s is not a whole number of %d or more", quote(s), f.min)
	}
	return 0, fmt.Errorf("%s is not a whole number within %d and %d", quote(s), f.min, f.max)
}

func checkText(s string, maxBytes int64) error {
	switch {
	case int64(len(s)) > maxBytes:
		return errLongText(maxBytes)
	case !utf8.ValidString(s):
		return fmt.Errorf("%s is not UTF-8", quote(s))
	}
	return nil
}

func errLongText(maxBytes int64) error { return fmt.Errorf("it has more than %d bytes", maxBytes) }

var errTwice = errors.New("it is given twice")

type fields []*field

// named returns the field with a name. what is the word for one in the error.
func (all fields) named(what, name string) (*field, error) {
	if i := slices.IndexFunc(all, func(f *field) bool { return f.name == name }); i >= 0 {
		return all[i], nil
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("unknown %s %s; this route takes none", what, quote(name))
	}
	return nil, fmt.Errorf("unknown %s %s; known are %s", what, quote(name), all)
}

// except returns the fields for which drop is false.
func (all fields) except(drop func(*field) bool) fields {
	return slices.DeleteFunc(slices.Clone(all), drop)
}

// of returns the field with a name, which must exist.
func (all fields) of(name string) *field {
	return all[slices.IndexFunc(all, func(f *field) bool { return f.name == name })]
}

func (all fields) String() string {
	names := make([]string, len(all))
	for i, f := range all {
		names[i] = f.name
	}
	return strings.Join(names, ", ")
}

// values has the fields that a request or an item has given.
type values map[*field]any

// get returns the value of a field, or the zero value if it was not given.
func get[T any](v values, f *field) T {
	t, _ := v[f].(T)
	return t
}

func (v values) has(f *field) bool    { return v[f] != nil }
func (v values) text(f *field) string { return get[string](v, f) }
func (v values) is(f *field) bool     { return get[bool](v, f) }
func (v values) number(f *field) int  { return int(get[int64](v, f)) }

func (v values) duration(f *field) time.Duration {
	return time.Duration(get[int64](v, f)) * time.Millisecond
}

// headers collects the headers of a message within their limits.
type headers struct {
	all          client.Header
	count, bytes int
}

func (h *headers) add(name, value string) error {
	h.count++
	h.bytes += len(name) + len(value)
	switch {
	case h.count > client.MaxHeaders:
		return tooLarge("a message has at most %d header values", client.MaxHeaders)
	case h.bytes > client.MaxHeaderBytes:
		return errLargeHeaders
	case name == "" || len(name) > client.MaxTextBytes:
		return fmt.Errorf("the name of a header has 1 to %d bytes", client.MaxTextBytes)
	case !utf8.ValidString(name) || !utf8.ValidString(value):
		return fmt.Errorf("the header %s is not UTF-8; encode binary values, for example in base64", quote(name))
	}
	if h.all == nil {
		h.all = client.Header{}
	}
	h.all.Add(name, value)
	return nil
}

var errLargeHeaders = tooLarge("the headers of a message have at most %d bytes", client.MaxHeaderBytes)

func tooLarge(format string, a ...any) *door.Problem {
	return door.Problemf(api.CodeTooLarge, format, a...)
}

// at returns the error of a field with its place in the request. An error that is no Problem
// becomes "invalid".
func at(place string, err error) *door.Problem {
	if p, ok := errors.AsType[*door.Problem](err); ok {
		placed := *p
		placed.Message = place + ": " + p.Message
		return &placed
	}
	return door.Invalid("%s: %v", place, err)
}

// maxQuotedBytes limits how much of a request an error repeats.
const maxQuotedBytes = 80

func quote(s string) string {
	if len(s) > maxQuotedBytes {
		return strconv.Quote(s[:maxQuotedBytes]) + "…"
	}
	return strconv.Quote(s)
}
