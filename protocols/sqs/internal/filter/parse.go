// Package filter checks and evaluates the filter policies of SNS. It knows no topic and no message: a policy is
// matched against a JSON value, as package json decodes it. parse.go has the limits, and match.go the evaluation.
package filter

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
)

// Amazon's limits, and ours for the text and its depth.
const (
	maxKeys         = 5
	maxCombinations = 150
	maxNumber       = 1e9
	MaxBytes        = 4 << 10
	maxDepth        = 16
)

const orKey = "$or"

// Policy matches an object if all its fields match, and one of its alternatives if it has any.
type Policy struct {
	fields       []field
	alternatives []*Policy
}

// field is a key of a policy. It has either tests, of which one must pass, or a nested policy.
type field struct {
	name    string
	tests   []test
	weight  int  // the work of its tests for one value
	missing bool // it matches if the object lacks the key
	nested  *Policy
}

// test is a condition for a string, float64, bool or nil.
type test func(value any) bool

// size is what counts for the limits: the keys of the largest alternative, and the combinations of values.
type size struct{ keys, combinations int }

// Parse returns the policy in a text, or nil for one that lets all messages pass. nested allows keys inside keys.
func Parse(text string, nested bool) (*Policy, error) {
	if len(text) > MaxBytes {
		return nil, fmt.Errorf("it has more than %d bytes", MaxBytes)
	}
	var object map[string]any
	if text != "" {
		if err := json.Unmarshal([]byte(text), &object); err != nil || object == nil {
			return nil, errors.New("it is not a JSON object")
		}
	}
	if len(object) == 0 {
		return nil, nil
	}
	p, _, err := parser{nested}.policy(object, 1, 1)
	return p, err
}

type parser struct{ nested bool }

// policy parses an object. level counts the keys above it, and depth also the alternatives.
func (r parser) policy(object map[string]any, level, depth int) (_ *Policy, all size, err error) {
	switch {
	case depth > maxDepth:
		return nil, all, fmt.Errorf("it is nested more than %d deep", maxDepth)
	case len(object) == 0:
		return nil, all, errors.New("it has an empty object")
	}
	p := &Policy{}
	all.combinations = 1
	for _, name := range slices.Sorted(maps.Keys(object)) {
		var part size
		f := field{name: name}
		switch value := object[name].(type) {
		case map[string]any:
			if !r.nested {
				return nil, all, fmt.Errorf("%.80q has nested keys, which need the FilterPolicyScope MessageBody", name)
			}
			f.nested, part, err = r.policy(value, level+1, depth+1)
		case []any:
			if name == orKey && areAlternatives(value) {
				p.alternatives, part, err = r.alternatives(value, level, depth+1)
			} else {
				part, err = size{1, len(value) * level}, f.parseTests(value)
			}
		default:
			err = fmt.Errorf("%.80q must have an array of values, or an object", name)
		}
		all = size{all.keys + part.keys, all.combinations * part.combinations}
		if err = cmp.Or(err, all.check()); err != nil {
			return nil, all, err
		}
		if f.nested != nil || f.tests != nil || f.missing {
			p.fields = append(p.fields, f)
		}
	}
	return p, all, nil
}

func (s size) check() error {
	switch {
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
		return !ok || slices.ContainsFunc(operators, func(name string) bool { _, has := object[name]; return has })
	})
}

func (r parser) alternatives(list []any, level, depth int) (policies []*Policy, all size, _ error) {
	for _, item := range list {
		p, part, err := r.policy(item.(map[string]any), level, depth)
		if err != nil {
			return nil, all, err
		}
		policies, all = append(policies, p), size{max(all.keys, part.keys), all.combinations + part.combinations}
	}
	return policies, all, nil
}

var operators = []string{"prefix", "suffix", "equals-ignore-case", "anything-but", "numeric", "exists"}

func (f *field) parseTests(list []any) error {
	if len(list) == 0 {
		return fmt.Errorf("%.80q has an empty array", f.name)
	}
	for _, item := range list {
		if name, operand := operatorOf(item); name == "exists" && operand == false {
			f.missing = true
			continue
		}
		t, err := parseTest(item)
		if err != nil {
			return fmt.Errorf("%.80q: %w", f.name, err)
		}
		written, _ := json.Marshal(item) // it came from JSON
		f.tests, f.weight = append(f.tests, t), f.weight+1+len(written)/bytesPerStep
	}
	return nil
}

// operatorOf returns the key and the value of an object with one key.
func operatorOf(item any) (string, any) {
	object, _ := item.(map[string]any)
	for name, operand := range object {
		if len(object) == 1 {
			return name, operand
		}
	}
	return "", nil
}

func parseTest(item any) (test, error) {
	switch item.(type) {
	case nil, bool, string, float64:
		want := rounded(item)
		return func(value any) bool { return value == want }, checkNumber(item)
	}
	switch name, operand := operatorOf(item); name {
	case "":
		return nil, errors.New("a value must be a string, a number, true, false, null, or an object with one operator")
	case "exists":
		if operand != true {
			return nil, errors.New("exists must be true or false")
		}
		return func(value any) bool { return value != nil && value != "" }, nil
	case "numeric":
		return parseNumeric(operand)
	case "anything-but":
		return parseAnythingBut(operand)
	default:
		return parseText(name, operand)
	}
}

// rounded returns a number with the five decimals that Amazon compares, and any other value as it is.
func rounded(value any) any {
	if n, ok := value.(float64); ok && math.Abs(n) <= maxNumber {
		return math.Round(n*1e5) / 1e5
	}
	return value
}

func checkNumber(value any) error {
	if n, _ := value.(float64); math.Abs(n) > maxNumber {
		return fmt.Errorf("the number %v is not between -1,000,000,000 and 1,000,000,000", n)
	}
	return nil
}

var textOperators = map[string]func(value, operand string) bool{
	"prefix": strings.HasPrefix, "suffix": strings.HasSuffix, "equals-ignore-case": strings.EqualFold,
}

func parseText(name string, operand any) (test, error) {
	compare := textOperators[name]
	text, ok := operand.(string)
	switch {
	case compare == nil:
		return nil, fmt.Errorf("the operator %.80q is not supported: use %s", name, strings.Join(operators, ", "))
	case !ok:
		return nil, fmt.Errorf("%s needs a string", name)
	}
	return func(value any) bool {
		s, ok := value.(string)
		return ok && compare(s, text)
	}, nil
}

// parseAnythingBut accepts strings and numbers, or an operator for strings. Each can have one operand or an array.
func parseAnythingBut(operand any) (test, error) {
	name, inner := operatorOf(operand)
	if name != "" {
		operand = inner
	}
	list, isList := operand.([]any)
	if !isList {
		list = []any{operand}
	}
	if len(list) == 0 || len(list) > maxCombinations {
		return nil, fmt.Errorf("anything-but needs 1 to %d values", maxCombinations)
	}
	values, tests, longest := map[any]bool{}, []test{}, 0
	for _, item := range list {
		text, isText := item.(string)
		_, isNumber := item.(float64)
		switch {
		case name != "":
			t, err := parseText(name, item)
			if err != nil {
				return nil, fmt.Errorf("anything-but: %w", err)
			}
			tests = append(tests, t)
		case isText || isNumber:
			values[rounded(item)], longest = true, max(longest, len(text))
		default:
			return nil, errors.New("anything-but needs strings or numbers, or prefix, suffix or equals-ignore-case")
		}
	}
	return func(value any) bool {
		text, _ := value.(string) // a long one is not among the values, and would take long to hash
		return (len(text) > longest || !values[value]) && !slices.ContainsFunc(tests, func(t test) bool { return t(value) })
	}, nil
}

var errNumeric = errors.New(`numeric needs an array like ["=", 5], [">", 0] or [">=", 0, "<", 10]`)

func parseNumeric(operand any) (test, error) {
	list, _ := operand.([]any)
	isRange := len(list) == 4 && (list[0] == ">" || list[0] == ">=") && (list[2] == "<" || list[2] == "<=")
	if len(list) != 2 && !isRange {
		return nil, errNumeric
	}
	low, high := math.Inf(-1), math.Inf(1)
	for pair := range slices.Chunk(list, 2) {
		n, ok := rounded(pair[1]).(float64)
		if err := checkNumber(n); err != nil || !ok {
			return nil, cmp.Or(err, errNumeric)
		}
		switch pair[0] {
		case "=":
			low, high = n, n
		case ">=":
			low = n
		case ">":
			low = math.Nextafter(n, high)
		case "<=":
			high = n
		case "<":
			high = math.Nextafter(n, math.Inf(-1))
		default:
			return nil, errNumeric
		}
	}
	if isRange && list[1].(float64) >= list[3].(float64) {
		return nil, errors.New("the bottom of a numeric range must be below its top")
	}
	return func(value any) bool {
		n, ok := value.(float64)
		return ok && low <= n && n <= high
	}, nil
}
