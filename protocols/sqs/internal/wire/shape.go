package wire

import (
	"cmp"
	"encoding/base64"
	"reflect"
	"strconv"
	"sync"
)

// Text is a string that may be large. In a request it can share the memory of the request's body.
type Text []byte

// Binary is written in base64.
type Binary []byte

type kind uint8

const (
	kindString kind = iota
	kindText
	kindBinary
	kindInt
	kindBool
	kindStruct
	kindList
	kindMap
)

// shape describes a struct, a field or the elements of a slice.
type shape struct {
	kind        kind
	json, query string   // its names
	index       []int    // of a field in its struct
	fields      []*shape // of a struct
	element     *shape   // of a list or map
	max         int      // elements in a request
	tooMany     Code
}

var shapes sync.Map // from the reflect.Type of a struct to its *shape

// shapeOf returns the struct that p points to, and its shape.
func shapeOf(p any) (reflect.Value, *shape) {
	v := reflect.ValueOf(p).Elem()
	s, ok := shapes.Load(v.Type())
	if !ok {
		s, _ = shapes.LoadOrStore(v.Type(), newShape(reflect.StructField{Name: "the request", Type: v.Type()}))
	}
	return v, s.(*shape)
}

func newShape(f reflect.StructField) *shape {
	s := &shape{json: cmp.Or(f.Tag.Get("json"), f.Name), index: f.Index}
	s.query = cmp.Or(f.Tag.Get("query"), s.json)
	t := f.Type
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch {
	case t == reflect.TypeFor[Text]():
		s.kind = kindText
	case t == reflect.TypeFor[Binary]():
		s.kind = kindBinary
	case t.Kind() == reflect.String:
		s.kind = kindString
	case t.Kind() == reflect.Int || t.Kind() == reflect.Int64:
		s.kind = kindInt
	case t.Kind() == reflect.Bool:
		s.kind = kindBool
	case t.Kind() == reflect.Slice:
		s.describeSlice(t, f.Tag)
	default:
		s.kind = kindStruct
		for _, field := range reflect.VisibleFields(t) {
			if !field.Anonymous {
				s.fields = append(s.fields, newShape(field))
			}
		}
	}
	return s
}

func (s *shape) describeSlice(t reflect.Type, tag reflect.StructTag) {
	s.kind, s.tooMany = kindList, InvalidParameterValue
	s.max, _ = strconv.Atoi(tag.Get("max"))
	s.element = newShape(reflect.StructField{Type: t.Elem()})
	s.element.json, s.element.query = s.json, s.query
	switch tag.Get("is") {
	case "map":
		s.kind = kindMap
	case "batch":
		s.tooMany = TooManyEntriesInBatchRequest
	}
}

func (s *shape) isSlice() bool { return s.kind == kindList || s.kind == kindMap }

// at returns element i of a slice, which grows if necessary.
func (s *shape) at(v reflect.Value, i int) (reflect.Value, error) {
	switch {
	case s.max == 0:
		return v, UnsupportedOperation.Errorf("%s is not supported", s.json)
	case i >= s.max:
		return v, s.tooMany.Errorf("%s has more than %d entries", s.json, s.max)
	case i >= v.Len():
		v.Grow(i + 1 - v.Len())
		v.SetLen(i + 1)
	}
	return v.Index(i), nil
}

// set stores a single value, which both forms have as text.
func (s *shape) set(v reflect.Value, text []byte) error {
	if !v.IsZero() {
		return InvalidParameterValue.Errorf("%s is given twice", s.json)
	}
	if v.Kind() == reflect.Pointer {
		v.Set(reflect.New(v.Type().Elem()))
		v = v.Elem()
	}
	switch s.kind {
	case kindString:
		v.SetString(string(text))
	case kindText:
		v.SetBytes(text)
	case kindBinary:
		b, err := base64.StdEncoding.AppendDecode(nil, text)
		if err != nil {
			return InvalidParameterValue.Errorf("%s is not in base64", s.json)
		}
		v.SetBytes(b)
	case kindInt:
		n, err := strconv.ParseInt(string(text), 10, 32)
		if err != nil {
			return InvalidParameterValue.Errorf("%s must be a whole number of 32 bits, not %q", s.json, start(text))
		}
		v.SetInt(n)
	default:
		return InvalidParameterValue.Errorf("%s cannot be a single value", s.json)
	}
	return nil
}

// check refuses a decoded request with a gap in a list, or with a key that a map has twice.
func (s *shape) check(v reflect.Value) error {
	for _, f := range s.fields {
		if err := f.check(v.FieldByIndex(f.index)); err != nil {
			return err
		}
	}
	if !s.isSlice() {
		return nil
	}
	for i := range v.Len() {
		if v.Index(i).IsZero() {
			return MissingParameter.Errorf("entry %d of %s is missing or empty", i+1, s.json)
		}
		for j := 0; s.kind == kindMap && j < i; j++ {
			if key := v.Index(i).Field(0).String(); key == v.Index(j).Field(0).String() {
				return InvalidParameterValue.Errorf("%s has %.80q twice", s.json, key)
			}
		}
		if err := s.element.check(v.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// omitted reports whether an answer leaves out a field: an empty string, or a nil pointer, slice or Binary.
func (s *shape) omitted(v reflect.Value) bool {
	return s.kind != kindText && s.kind != kindBool && v.IsZero()
}

func unknownParameter(name []byte) error {
	return InvalidParameterValue.Errorf("the parameter %q is unknown or not supported", start(name))
}

// start returns the part of a caller's text that an error quotes. A precision in the format would copy all of it.
func start(text []byte) []byte { return text[:min(len(text), 100)] }
