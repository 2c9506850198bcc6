package definitions

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
)

// field describes one key of the file for definitions of the type T, such as the key "name" of a Queue.
// Reading, writing and comparing must agree on every key, so all three follow one table of fields for
// each kind of definition (fields.go). This file has the constructors for those tables, and compare.
//
// A field converts between a definition and a YAML node. Two definitions differ in a field if write
// gives different YAML for them. Most constructors take a function at, which returns the address of the
// value inside a definition.
type field[T any] struct {
	key       string
	role      role
	byDefault string                        // the default value, as a Difference shows it; "" if it shows none
	write     func(*T) *yaml.Node           // returns nil for the default value, which is not written
	read      func(*reader, *T, *yaml.Node) // stores the value of a node in the definition, or adds a mistake to the reader
}

// role says how a field of an existing definition is changed.
type role uint8

const (
	roleFixed   role = iota // it cannot be changed
	roleName                // it identifies the definition, and a file must give it
	roleNeeded              // like roleFixed, and a file must give it
	roleSetting             // it can be changed
	roleOption              // like roleSetting, for a field of client.QueueOptions
	roleWeights             // the weights of tenants, which are changed by operations of their own
)

// as returns the field with another role.
func (f field[T]) as(r role) field[T] {
	f.role = r
	return f
}

func keysOf[T any](fields []field[T]) (keys []string) {
	for _, f := range fields {
		keys = append(keys, f.key)
	}
	return keys
}

// valueField returns a field whose value needs no quotes. format returns "" for the default.
func valueField[T any](key string, format func(*T) string, parse func(*T, string) error) field[T] {
	return field[T]{key: key,
		write: func(x *T) *yaml.Node {
			if text := format(x); text != "" {
				return plainNode(text)
			}
			return nil
		},
		read: func(r *reader, x *T, n *yaml.Node) {
			text, ok := r.text(n)
			if n.ShortTag() == tagBool { // YAML also has True and TRUE
				text = strings.ToLower(text)
			}
			if ok {
				r.check(n, parse(x, text))
			}
		}}
}

// typedField returns a field whose default is the zero value.
func typedField[T any, V comparable](key string, at func(*T) *V, format func(V) string, parse func(string) (V, error)) field[T] {
	var zero V
	return valueField(key, func(x *T) string {
		if *at(x) == zero {
			return ""
		}
		return format(*at(x))
	}, func(x *T, text string) error {
		v, err := parse(text)
		if err == nil {
			*at(x) = v
		}
		return err
	})
}

// switchField returns a field for true or false. Its default is false.
func switchField[T any](key string, at func(*T) *bool) field[T] {
	f := typedField(key, at, strconv.FormatBool, parseSwitch)
	f.byDefault = "false"
	return f
}

func durationField[T any](key string, at func(*T) *time.Duration) field[T] {
	return typedField(key, at, duration.Format, duration.Parse)
}

func sizeField[T any](key string, at func(*T) *uint64) field[T] {
	return typedField(key, func(x *T) *bytesize.Bytes { return (*bytesize.Bytes)(at(x)) }, bytesize.Bytes.String, bytesize.Parse)
}

// countField returns a field for a number above 0. The value 0 stands for byDefault.
func countField[T any](key string, byDefault int, at func(*T) *int) field[T] {
	f := typedField(key, at, func(n int) string {
		if n == byDefault {
			return ""
		}
		return strconv.Itoa(n)
	}, parseCount)
	f.byDefault = strconv.Itoa(byDefault)
	return f
}

func parseSwitch(text string) (bool, error) {
	if text != "true" && text != "false" {
		return false, fmt.Errorf("%q is neither true nor false", text)
	}
	return text == "true", nil
}

func parseCount(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%q is no whole number above 0", text)
	}
	return n, nil
}

// optionalField returns a field for a text that may be empty. get returns nil for the default.
func optionalField[T any](key string, get func(*T) *string, set func(*T, string)) field[T] {
	return field[T]{key: key,
		write: func(x *T) *yaml.Node {
			if text := get(x); text != nil {
				return textNode(*text)
			}
			return nil
		},
		read: func(r *reader, x *T, n *yaml.Node) {
			if text, ok := r.text(n); ok {
				set(x, text)
			}
		}}
}

// textField returns a field for a text. The empty text is its default. same has other ways to write the default,
// such as "UTC" for a time zone.
func textField[T any](key string, at func(*T) *string, same ...string) field[T] {
	return optionalField(key, func(x *T) *string {
		if *at(x) == "" || slices.Contains(same, *at(x)) {
			return nil
		}
		return at(x)
	}, func(x *T, text string) { *at(x) = text })
}

// setField returns a field for texts whose order has no meaning.
func setField[T any](key string, at func(*T) *[]string) field[T] {
	return field[T]{key: key,
		write: func(x *T) *yaml.Node { return listNode(slices.Compact(slices.Sorted(slices.Values(*at(x))))) },
		read:  func(r *reader, x *T, n *yaml.Node) { *at(x) = r.texts(n) }}
}

// mapField returns a field whose keys the user chooses.
func mapField[T, V any, M ~map[string]V](key string, at func(*T) *M, write func(V) *yaml.Node, read func(*reader, *yaml.Node) (V, bool)) field[T] {
	return field[T]{key: key,
		write: func(x *T) *yaml.Node { return mapNode(*at(x), write) },
		read: func(r *reader, x *T, n *yaml.Node) {
			all := M{}
			for _, e := range r.entries(n) {
				if v, ok := read(r, e.value); ok {
					all[e.key] = v
				}
			}
			*at(x) = all
		}}
}

// maxShownBytes limits a value in a Difference.
const maxShownBytes = 120

// difference is a Difference with its field.
type difference struct {
	Difference
	key  string // of the field; Difference.Key may also name an entry in it
	role role
}

// compare returns the fields in which two definitions differ, except those that identify them.
func compare[T any](fields []field[T], have, want *T) (all []difference) {
	for _, f := range fields {
		if f.role == roleName {
			continue
		}
		from, to := flatten(f.key, f.write(have)), flatten(f.key, f.write(want))
		// An entry may be on one side only, so the keys of both sides are compared.
		keys := slices.AppendSeq(slices.Collect(maps.Keys(from)), maps.Keys(to))
		slices.Sort(keys)
		shown := func(value string) string {
			if value == "" {
				return f.byDefault
			}
			return shortened(value, maxShownBytes)
		}
		for _, key := range slices.Compact(keys) {
			if from[key] != to[key] {
				all = append(all, difference{Difference{key, shown(from[key]), shown(to[key])}, f.key, f.role})
			}
		}
	}
	return all
}

// flatten returns the value of a field by its key, or each of its entries by a key such as "labels.team".
func flatten(key string, n *yaml.Node) map[string]string {
	switch {
	case n == nil:
		return nil
	case n.Kind != yaml.MappingNode:
		return map[string]string{key: oneLine(n)}
	}
	all := map[string]string{}
	for pair := range slices.Chunk(n.Content, 2) { // the content of a mapping is key, value, key, value, ...
		all[key+"."+oneLine(pair[0])] = oneLine(pair[1])
	}
	return all
}

// given returns the fields of a new definition that do not have their default.
func given[T any](fields []field[T], x *T) []difference {
	all := compare(fields, new(T), x)
	for i := range all {
		all[i].From = "" // a new definition had no earlier value, not even the default
	}
	return all
}

// withRole returns the differences of one role.
func withRole(all []difference, r role) []difference {
	return slices.DeleteFunc(slices.Clone(all), func(d difference) bool { return d.role != r })
}

func hasKey(all []difference, keys ...string) bool {
	return slices.ContainsFunc(all, func(d difference) bool { return slices.Contains(keys, d.key) })
}
