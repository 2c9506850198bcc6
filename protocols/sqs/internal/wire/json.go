package wire

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"errors"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/internal/text/escape"
)

type jsonForm struct{}

func (jsonForm) contentType() string { return "application/x-amz-json-1.0" }

func (jsonForm) action(h http.Header, _ []byte) (string, error) {
	name, ok := strings.CutPrefix(h.Get(TargetHeader), "AmazonSQS.")
	if !ok || len(h[TargetHeader]) > 1 {
		return "", InvalidAction.Errorf("%s must be AmazonSQS.ACTION, not %.80q", TargetHeader, strings.Join(h[TargetHeader], ","))
	}
	return name, nil
}

func (jsonForm) decode(body []byte, into any) error {
	if len(body) == 0 {
		return nil
	}
	v, s := shapeOf(into)
	// With a bytes.Buffer, the decoder does not copy the body. The shape finds repeated names.
	r := jsonReader{jsontext.NewDecoder(bytes.NewBuffer(body), jsontext.AllowDuplicateNames(true))}
	if err := r.value(s, v); err != nil {
		return err
	}
	if _, err := r.ReadToken(); err != io.EOF {
		return SerializationException.Errorf("the request is not valid JSON: it goes on behind its end")
	}
	return nil
}

// jsonReader reads token by token. json.Unmarshal would allocate arrays of any length, accept a name twice
// or in another case, and silently change a text that is not UTF-8.
type jsonReader struct{ *jsontext.Decoder }

func malformed(err error) error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return SerializationException.Errorf("the request is not valid JSON at byte %d: %.100s", e.ByteOffset, e.Err)
	}
	return SerializationException.Errorf("the request is not valid JSON: %v", err)
}

func (r jsonReader) skip() error {
	_, err := r.ReadToken()
	return malformed(err)
}

// single returns the text of a string or number.
func (r jsonReader) single() ([]byte, error) {
	raw, err := r.ReadValue()
	if err != nil || raw.Kind() != '"' {
		return raw, malformed(err)
	}
	text, err := jsontext.AppendUnquote(make([]byte, 0, len(raw)), raw)
	return text, malformed(err)
}

func (r jsonReader) value(s *shape, v reflect.Value) error {
	switch next := r.PeekKind(); {
	case next == 'n' || next == 0: // null, or an error
		return r.skip()
	case s.isSlice() && v.Len() > 0:
		return InvalidParameterValue.Errorf("%s is given twice", s.json)
	case s.kind == kindStruct && next == '{':
		return r.each('}', func() error { return r.field(s, v) })
	case s.kind == kindMap && next == '{':
		return r.each('}', func() error { return r.element(s, v) })
	case s.kind == kindList && next == '[':
		return r.each(']', func() error { return r.element(s, v) })
	case next == '"' || (next == '0' && s.kind == kindInt):
		text, err := r.single()
		if err != nil {
			return err
		}
		return s.set(v, text)
	}
	return InvalidParameterValue.Errorf("%s has the wrong JSON type", s.json)
}

// each reads an object or array, and calls read for each of its members.
func (r jsonReader) each(closing jsontext.Kind, read func() error) error {
	err := r.skip()
	for err == nil && r.PeekKind() != closing {
		err = read()
	}
	if err != nil {
		return err
	}
	return r.skip()
}

// name returns the name of the next member of an object.
func (r jsonReader) name() ([]byte, error) {
	if r.PeekKind() != '"' {
		return nil, cmp.Or(r.skip(), SerializationException.Errorf("the request is not valid JSON: a name is missing"))
	}
	return r.single()
}

func (r jsonReader) field(s *shape, v reflect.Value) error {
	name, err := r.name()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(s.fields, func(f *shape) bool { return f.json == string(name) })
	if i < 0 {
		return unknownParameter(name)
	}
	return r.value(s.fields[i], v.FieldByIndex(s.fields[i].index))
}

// element reads the next element of a list or map.
func (r jsonReader) element(s *shape, v reflect.Value) error {
	element, err := s.at(v, v.Len())
	if err != nil {
		return err
	}
	if s.kind == kindList {
		return r.value(s.element, element)
	}
	key, err := r.name()
	if err != nil {
		return err
	}
	element.Field(0).SetString(string(key))
	return r.value(s.element.fields[1], element.Field(1))
}

func (jsonForm) answer(o *output, _, _ string, result any) {
	if result == nil {
		o.put("{}")
		return
	}
	v, s := shapeOf(result)
	writeJSON(o, s, v)
}

func (f jsonForm) refuse(o *output, _ string, e *Error) {
	o.response.Header().Set("X-Amzn-Query-Error", e.Code.Query+";"+fault(e.Code))
	f.answer(o, "", "", &struct {
		Type    string `json:"__type"`
		Message string `json:"message"`
	}{"com.amazonaws.sqs#" + e.Code.Name, e.Message})
}

func writeJSON(o *output, s *shape, v reflect.Value) {
	switch s.kind {
	case kindStruct:
		o.put("{")
		separator := ""
		for _, f := range s.fields {
			if field := v.FieldByIndex(f.index); !f.omitted(field) {
				o.put(separator, `"`, f.json, `":`)
				writeJSON(o, f, field)
				separator = ","
			}
		}
		o.put("}")
	case kindList:
		o.put("[")
		writeJSONElements(o, s, v)
		o.put("]")
	case kindMap:
		o.put("{")
		writeJSONElements(o, s, v)
		o.put("}")
	case kindInt, kindBool:
		o.single(s, v, escape.JSON)
	default:
		o.put(`"`)
		o.single(s, v, escape.JSON)
		o.put(`"`)
	}
}

func writeJSONElements(o *output, s *shape, v reflect.Value) {
	for i := range v.Len() {
		if i > 0 {
			o.put(",")
		}
		if s.kind == kindList {
			writeJSON(o, s.element, v.Index(i))
			continue
		}
		writeJSON(o, s.element.fields[0], v.Index(i).Field(0))
		o.put(":")
		writeJSON(o, s.element.fields[1], v.Index(i).Field(1))
	}
}
