package wire

import (
	"bytes"
	"iter"
	"math"
	"net/http"
	"reflect"
	"slices"
	"strconv"

	"github.com/ferrymq/ferrymq/internal/text/escape"
)

const (
	sqsVersion = "2012-11-05"
	snsVersion = "2010-03-31"
	stsVersion = "2011-06-15" // for GetCallerIdentity
	xmlHead    = `<?xml version="1.0" encoding="UTF-8"?>`
)

// queryForm has parameters like Entry.1.MessageAttribute.2.Value.DataType=String, in any order. SNS puts a word
// before each number, and an element around each element of a slice: Tags.member.1.Key, or Attributes.entry.1.key.
type queryForm struct{ sns bool }

func (f queryForm) version() string {
	if f.sns {
		return snsVersion
	}
	return sqsVersion
}

func (f queryForm) xmlSpace() string {
	if f.sns {
		return ` xmlns="http://sns.amazonaws.com/doc/` + snsVersion + `/"`
	}
	return ` xmlns="http://queue.amazonaws.com/doc/` + sqsVersion + `/"`
}

// wrapper returns SNS's name for an element of a slice.
func (s *shape) wrapper() string {
	if s.kind == kindMap {
		return "entry"
	}
	return "member"
}

func namesSNS(body []byte) bool {
	for name, value := range parameters(body) {
		if string(name) == "Version" {
			return string(value) == snsVersion
		}
	}
	return false
}

func (queryForm) contentType() string { return "text/xml" }

func (queryForm) action(_ http.Header, body []byte) (string, error) {
	var action []byte
	for name, value := range parameters(body) {
		if string(name) != "Action" {
			continue
		}
		if action != nil {
			return "", InvalidParameterValue.Errorf("Action is given twice")
		}
		action = value
	}
	if len(action) == 0 {
		return "", MissingAction.Errorf("an SQS request needs the header %s or the parameter Action; "+
			"the paths of the HTTP API begin with /v1/", TargetHeader)
	}
	return string(action), nil
}

// parameters lists the names and values of a form without decoding them.
func parameters(body []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) {
		for pair := range bytes.SplitSeq(body, []byte{'&'}) {
			name, value, _ := bytes.Cut(pair, []byte{'='})
			if len(pair) > 0 && !yield(name, value) {
				return
			}
		}
	}
}

func (f queryForm) decode(body []byte, into any) error {
	v, s := shapeOf(into)
	for rawName, rawValue := range parameters(body) {
		name, nameOK := unescapeQuery(rawName)
		value, valueOK := unescapeQuery(rawValue)
		switch {
		case !nameOK || !valueOK:
			return MalformedQueryString.Errorf("the parameter %q has a %% without two hexadecimal digits", start(rawName))
		case string(rawName) == "Action":
		case string(name) == "Version":
			if string(value) != f.version() && string(value) != stsVersion {
				return InvalidParameterValue.Errorf("Version must be %s, or %s for SNS, not %q", sqsVersion, snsVersion, start(value))
			}
		default:
			if err := (parameter{name, value, f.sns}).store(s, v, name); err != nil {
				return err
			}
		}
	}
	return nil
}

// unescapeQuery is like url.QueryUnescape for bytes. A text without escapes is not copied.
func unescapeQuery(text []byte) (_ []byte, ok bool) {
	if bytes.IndexByte(text, '%') < 0 && bytes.IndexByte(text, '+') < 0 {
		return text, true
	}
	out, n := make([]byte, len(text)), 0
	for i := 0; i < len(text); i, n = i+1, n+1 {
		out[n] = text[i]
		switch text[i] {
		case '+':
			out[n] = ' '
		case '%':
			if i += 2; i >= len(text) || hexDigits[text[i-1]]|hexDigits[text[i]] > 0xf {
				return nil, false
			}
			out[n] = hexDigits[text[i-1]]<<4 | hexDigits[text[i]]
		}
	}
	return out[:n], true
}

// hexDigits has the value of each hexadecimal digit, and 0xff for other bytes.
var hexDigits = func() (all [256]byte) {
	for c := range all {
		all[c] = 0xff
		if n, err := strconv.ParseUint(string(rune(c)), 16, 8); err == nil {
			all[c] = byte(n)
		}
	}
	return all
}()

type parameter struct {
	name, value []byte
	wrapped     bool
}

// store puts the value into v. path is the part of the name that leads from v to its place.
func (p parameter) store(s *shape, v reflect.Value, path []byte) error {
	word, rest, _ := bytes.Cut(path, []byte{'.'})
	switch {
	case s.kind == kindStruct:
		// botocore writes an empty list with its JSON name, and Celery some others.
		i := slices.IndexFunc(s.fields, func(f *shape) bool { return f.query == string(word) || f.json == string(word) })
		if i < 0 {
			return unknownParameter(p.name)
		}
		return p.store(s.fields[i], v.FieldByIndex(s.fields[i].index), rest)
	case s.isSlice():
		return p.storeElement(s, v, path)
	case len(path) > 0:
		return unknownParameter(p.name)
	}
	return s.set(v, p.value)
}

func (p parameter) storeElement(s *shape, v reflect.Value, path []byte) error {
	if len(path) == 0 && len(p.value) == 0 { // an empty list
		return nil
	}
	if p.wrapped {
		if word, rest, _ := bytes.Cut(path, []byte{'.'}); string(word) == s.wrapper() {
			path = rest
		}
	}
	number := uint64(1) // the only element needs no number
	if word, rest, _ := bytes.Cut(path, []byte{'.'}); len(word) > 0 && word[0] >= '0' && word[0] <= '9' {
		if number, _ = strconv.ParseUint(string(word), 10, 64); number == 0 {
			return InvalidParameterValue.Errorf("the parameter %q: entries have the numbers 1, 2 and so on", start(p.name))
		}
		path = rest
	}
	element, err := s.at(v, int(min(number, math.MaxInt32))-1)
	if err != nil {
		return err
	}
	return p.store(s.element, element, path)
}

// A parser would turn a plain carriage return into a line feed.
var xmlEscapes = escape.NewTable(map[byte]string{'<': "&lt;", '>': "&gt;", '&': "&amp;", '\r': "&#xD;"})

func (f queryForm) answer(o *output, action, requestID string, result any) {
	o.put(xmlHead, "<", action, "Response", f.xmlSpace(), ">")
	if result != nil {
		v, s := shapeOf(result)
		f.write(o, action+"Result", s, v)
	}
	o.put("<ResponseMetadata><RequestId>", requestID, "</RequestId></ResponseMetadata></", action, "Response>")
}

func (f queryForm) refuse(o *output, requestID string, e *Error) {
	o.put(xmlHead, "<ErrorResponse", f.xmlSpace(), ">")
	v, s := shapeOf(&struct{ Type, Code, Message string }{fault(e.Code), e.Code.Query, e.Message})
	f.write(o, "Error", s, v)
	o.put("<RequestId>", requestID, "</RequestId></ErrorResponse>")
}

func (f queryForm) write(o *output, name string, s *shape, v reflect.Value) {
	if s.isSlice() && !f.sns {
		f.writeElements(o, name, s, v)
		return
	}
	o.put("<", name, ">")
	switch {
	case s.isSlice():
		f.writeElements(o, s.wrapper(), s, v)
	case s.kind != kindStruct:
		o.single(s, v, xmlEscapes)
	}
	for _, each := range s.fields {
		if field := v.FieldByIndex(each.index); !each.omitted(field) {
			f.write(o, each.query, each, field)
		}
	}
	o.put("</", name, ">")
}

// writeElements writes the elements of a slice side by side. Those of a map have their value also if it is empty.
func (f queryForm) writeElements(o *output, name string, s *shape, v reflect.Value) {
	for i := range v.Len() {
		if s.kind == kindList {
			f.write(o, name, s.element, v.Index(i))
			continue
		}
		o.put("<", name, ">")
		for j, each := range s.element.fields {
			f.write(o, each.query, each, v.Index(i).Field(j))
		}
		o.put("</", name, ">")
	}
}
