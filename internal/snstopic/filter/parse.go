// Package filter checks and evaluates the filter policies of SNS. It knows no topic and no message: a policy is
// matched against a JSON value, as package json decodes it. parse.go has the keys and the limits, operators.go the
// conditions for one value, alternatives.go the keys that $or shares with others, and match.go the evaluation.
package filter

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Amazon's limits, and ours for the depth. Only Check applies them, so a lower limit disables no stored policy.
const (
	maxKeys         = 5
	maxCombinations = 150
	maxNumber       = 1e9
	maxDepth        = 16
)

const orKey = "$or"

// About the memory of a key and of a value in a parsed policy, without their texts.
const (
	keyBytes   = 192
	valueBytes = 48
)

// Policy is a parsed policy, which never changes. nil lets all messages pass.
type Policy struct {
	root        node
	bytes       int
	newOperator string
}

// Bytes returns about how much memory the policy takes.
func (p *Policy) Bytes() int {
	if p == nil {
		return 0
	}
	return p.bytes
}

// NewOperator returns an operator of the policy that came with machine version 11, or "".
func (p *Policy) NewOperator() string {
	if p == nil {
		return ""
	}
	return p.newOperator
}

// node matches an object if all its fields match, and one alternative of each of its choices.
type node struct {
	fields  []field
	choices [][]*node
}

// field is a key of a policy, or a part of one between its dots. It has either a condition or nested keys.
type field struct {
	name   string
	nested *node
	condition
}

// add adds a field. Keys below the same name share one node, because one element of an array must match them all.
func (n *node) add(f field) {
	i := slices.IndexFunc(n.fields, func(x field) bool { return x.name == f.name && x.nested != nil })
	if i < 0 || f.nested == nil {
		n.fields = append(n.fields, f)
		return
	}
	n.fields[i].nested.merge(f.nested)
}

// merge moves the keys of another node into n.
func (n *node) merge(other *node) {
	n.choices = append(n.choices, other.choices...)
	for _, f := range other.fields {
		n.add(f)
	}
}

// size is what counts for the limits: the keys of the largest alternative, and the combinations of values.
type size struct{ keys, combinations int }

// Parse returns the policy in a stored text. In a policy for the body, keys can be nested, and a dot in a key means
// the same as nesting.
func Parse(text string, ofBody bool) (*Policy, error) {
	return (&parser{ofBody: ofBody}).parse(text)
}

// Check is like Parse, for a policy that is about to be stored. It also applies the limits.
func Check(text string, ofBody bool) (*Policy, error) {
	return (&parser{ofBody: ofBody, limited: true}).parse(text)
}

// DecodeObject returns the JSON object in a text, or an error that says what is wrong with the text, and where.
func DecodeObject(text string) (map[string]any, error) {
	var value any
	err := json.Unmarshal([]byte(text), &value)
	object, isObject := value.(map[string]any)
	syntax, isSyntax := errors.AsType[*json.SyntaxError](err)
	switch {
	case strings.HasPrefix(text, "\ufeff"):
		return nil, errors.New("it begins with a byte-order mark: save it as UTF-8 without one")
	case isSyntax:
		return nil, fmt.Errorf("it is not valid JSON at byte %d: %w", syntax.Offset, err)
	case err != nil:
		return nil, fmt.Errorf("it is not valid JSON: %.200s", err.Error())
	case !isObject:
		return nil, errors.New("it is not a JSON object")
	}
	return object, nil
}

type parser struct {
	ofBody, limited bool

	bytes, copies int
	newOperator   string
}

func (r *parser) parse(text string) (*Policy, error) {
	if text == "" {
		return nil, nil
	}
	object, err := DecodeObject(text)
	if len(object) == 0 {
		return nil, err
	}
	root, _, err := r.node(object, 1, 1)
	if err == nil {
		err = r.distribute(root)
	}
	if err != nil {
		return nil, err
	}
	return &Policy{*root, r.bytes + r.copies*keyBytes + len(text), r.newOperator}, nil
}

// node parses an object. level counts the objects above it, and depth also the alternatives and dots.
func (r *parser) node(object map[string]any, level, depth int) (*node, size, error) {
	n, all := &node{}, size{combinations: 1}
	if len(object) == 0 {
		return nil, all, errors.New("it has an empty object")
	}
	for _, key := range slices.Sorted(maps.Keys(object)) {
		part, err := r.key(n, key, object[key], level, depth)
		all = size{all.keys + part.keys, all.combinations * part.combinations}
		if err = cmp.Or(err, r.checkSize(all)); err != nil {
			return nil, all, err
		}
	}
	return n, all, nil
}

// key adds a key of an object to its node.
func (r *parser) key(n *node, key string, value any, level, depth int) (part size, err error) {
	path := []string{key}
	if r.ofBody {
		path = strings.Split(key, ".")
	}
	depth += len(path) - 1
	if r.limited && depth > maxDepth {
		return part, fmt.Errorf("it is nested more than %d deep", maxDepth)
	}
	r.bytes += keyBytes * len(path)
	f := field{name: path[len(path)-1]}
	switch value := value.(type) {
	case map[string]any:
		if !r.ofBody {
			return part, fmt.Errorf("%.80q has nested keys, which need the FilterPolicyScope MessageBody", key)
		}
		f.nested, part, err = r.node(value, level+1, depth+1)
	case []any:
		if key == orKey && areAlternatives(value) {
			return r.alternatives(n, value, level, depth+1)
		}
		part = size{1, len(value) * level}
		f.condition, err = r.condition(key, value)
	default:
		err = fmt.Errorf("%.80q must have an array of values, or an object", key)
	}
	for _, name := range slices.Backward(path[:len(path)-1]) {
		f = field{name: name, nested: &node{fields: []field{f}}}
	}
	n.add(f)
	return part, err
}

func (r *parser) checkSize(s size) error {
	switch {
	case !r.limited:
	case s.keys > maxKeys:
		return fmt.Errorf("it has more than %d keys", maxKeys)
	case s.combinations > maxCombinations:
		return fmt.Errorf("it is too complex: its values have more than %d combinations", maxCombinations)
	}
	return nil
}

// areAlternatives reports whether the value of $or has policies. Otherwise $or is the name of a key.
func areAlternatives(list []any) bool {
	return len(list) >= 2 && !slices.ContainsFunc(list, func(item any) bool {
		object, ok := item.(map[string]any)
		return !ok || slices.ContainsFunc(firstOperators, func(name string) bool { _, has := object[name]; return has })
	})
}

func (r *parser) alternatives(n *node, list []any, level, depth int) (all size, _ error) {
	var choice []*node
	for _, item := range list {
		alternative, part, err := r.node(item.(map[string]any), level, depth)
		if err != nil {
			return all, err
		}
		choice = append(choice, alternative)
		all = size{max(all.keys, part.keys), all.combinations + part.combinations}
	}
	n.choices = append(n.choices, choice)
	return all, nil
}
