package filter

import (
	"errors"
	"slices"
)

// The work for one message is bounded. A step is about one comparison.
const (
	ownSteps     = 1 << 13 // for each policy, which is enough without long arrays and strings
	sharedSteps  = 1 << 23 // for all policies together, beyond their own
	bytesPerStep = 32
	// longArray is the length from which the values of an array are put into a set, once for all policies.
	longArray = 64
)

// ErrTooCostly means that it is not known whether a message matches.
var ErrTooCostly = errors.New("it needs too many comparisons for this message: shorten the arrays of the message, or use exact values")

// Matcher matches policies against one message, and counts their work. The zero value is ready.
type Matcher struct {
	shared int // the part of sharedSteps that is used
	left   int // the steps that the current policy may still take

	// A key of the message can have several parts of a path, so each object on the way can have the rest of it.
	path []byte // of the current field, with dots
	open []openObject

	skims, skipped bool                  // whether arrays count as matching, and whether one has
	sets           map[*any]map[any]bool // the strings and numbers of long arrays, by their first element
}

// openObject is an object of the message. Its keys continue the first start bytes of the path.
type openObject struct {
	object map[string]any
	start  int
}

// Match reports whether a policy lets a message pass. As at Amazon, a message without any key passes no policy.
// The message must not change until Release.
func (m *Matcher) Match(p *Policy, message map[string]any) (bool, error) {
	if p == nil || len(message) == 0 {
		return p == nil, nil
	}
	m.open = append(m.open[:0], openObject{object: message})
	m.left = ownSteps + sharedSteps - m.shared
	// What is not looked at counts as matching: arrays in the first pass, and everything after the last step. A policy
	// has no negation above its values, so a message that fails all the same has failed for sure.
	m.skims, m.skipped = true, false
	passes := m.node(&p.root)
	if passes && m.skipped {
		m.skims = false
		passes = m.node(&p.root)
	}
	m.shared = max(m.shared, sharedSteps-max(m.left, 0))
	if passes && m.left < 0 {
		return false, ErrTooCostly
	}
	return passes, nil
}

// Release drops all references to the message. Its work stays counted.
func (m *Matcher) Release() { m.open, m.sets = nil, nil }

// spend counts steps, and reports whether the policy may take them.
func (m *Matcher) spend(steps int) bool {
	m.left -= steps
	return m.left >= 0
}

func (m *Matcher) node(n *node) bool {
	for i := range n.fields {
		if !m.field(&n.fields[i]) {
			return false
		}
	}
	for _, choice := range n.choices {
		if !slices.ContainsFunc(choice, m.node) {
			return false
		}
	}
	return true
}

func (m *Matcher) field(f *field) (matches bool) {
	parent := len(m.path)
	m.path = append(m.path, f.name...)
	switch {
	case !m.spend(len(m.open) * (1 + len(m.path)/bytesPerStep)):
		matches = true
	case f.nested != nil:
		matches = m.enter(f.nested, m.open)
	default:
		matches = m.condition(&f.condition)
	}
	m.path = m.path[:parent]
	return matches
}

func (m *Matcher) valueIn(o openObject) (value any, has bool) {
	value, has = o.object[string(m.path[o.start:])]
	return value, has
}

// enter opens the values that the outer objects have at the path, and then matches the keys below it.
func (m *Matcher) enter(n *node, outer []openObject) bool {
	for i, o := range outer {
		if value, has := m.valueIn(o); has {
			return m.enterValue(n, value, outer[i+1:])
		}
	}
	m.path = append(m.path, '.')
	matches := m.node(n)
	m.path = m.path[:len(m.path)-1]
	return matches
}

// enterValue opens a value for enter. The elements of an array take turns, so all keys must match the same one.
func (m *Matcher) enterValue(n *node, value any, outer []openObject) bool {
	list, _ := value.([]any)
	object, isObject := value.(map[string]any)
	switch {
	case !m.spend(1 + len(outer)*(1+len(m.path)/bytesPerStep)), m.skips(list):
		return true
	case len(list) > 0:
		return slices.ContainsFunc(list, func(element any) bool { return m.enterValue(n, element, outer) })
	case !isObject:
		return m.enter(n, outer)
	}
	m.open = append(m.open, openObject{object, len(m.path) + 1})
	matches := m.enter(n, outer)
	m.open = m.open[:len(m.open)-1]
	return matches
}

// skips reports whether an array is left to the second pass.
func (m *Matcher) skips(list []any) bool {
	skips := m.skims && len(list) > 0
	m.skipped = m.skipped || skips
	return skips
}

func (m *Matcher) condition(c *condition) bool {
	matches := c.missing
	for _, o := range m.open {
		value, has := m.valueIn(o)
		if has && m.accepts(c, value) {
			return true
		}
		matches = matches && (!has || countsAsMissing(value))
	}
	return matches
}

// countsAsMissing reports whether a value is an object or an empty array, or an array that has one.
func countsAsMissing(value any) bool {
	list, isList := value.([]any)
	_, isObject := value.(map[string]any)
	return isObject || (isList && len(list) == 0) || slices.ContainsFunc(list, countsAsMissing)
}

// accepts reports whether a value matches. An array matches if one of its elements does.
func (m *Matcher) accepts(c *condition, value any) bool {
	text, _ := value.(string)
	list, isList := value.([]any)
	_, isObject := value.(map[string]any)
	switch {
	case !m.spend(int(c.weight) + int(c.scans)*(len(text)/bytesPerStep)), m.skips(list):
		return true
	case len(list) >= longArray && c.tests == nil && !c.missing:
		set := m.setOf(list)
		return !m.spend(int(c.weight)*(len(c.exact.texts)+len(c.exact.numbers))) || hasOneOf(set, c.exact.texts) || hasOneOf(set, c.exact.numbers)
	case isList:
		return slices.ContainsFunc(list, func(element any) bool { return m.accepts(c, element) })
	}
	return !isObject && c.accepts(value)
}

func hasOneOf[T any](set map[any]bool, wanted []T) bool {
	return slices.ContainsFunc(wanted, func(value T) bool { return set[value] })
}

// setOf returns the strings and numbers of an array. That costs no steps, because decoding the array took longer.
func (m *Matcher) setOf(list []any) map[any]bool {
	if m.sets == nil {
		m.sets = map[*any]map[any]bool{}
	}
	set := m.sets[&list[0]]
	if set == nil {
		set = map[any]bool{}
		addValues(set, list)
		m.sets[&list[0]] = set
	}
	return set
}

func addValues(set map[any]bool, list []any) {
	for _, element := range list {
		switch value := element.(type) {
		case string:
			set[element] = true
		case float64:
			set[rounded(value)] = true
		case []any:
			addValues(set, value)
		}
	}
}
