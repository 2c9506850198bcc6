package filter

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
)

// Stored policies may have keys with the names of the new operators, so only the first ones are reserved in $or.
var (
	firstOperators = []string{"prefix", "suffix", "equals-ignore-case", "anything-but", "numeric", "exists"}
	newOperators   = []string{"cidr", "wildcard"}
)

// condition is the array of a key. A value matches if it is one of the exact values, or passes one of the tests.
type condition struct {
	exact   values
	tests   []test
	weight  int32 // the steps for one value
	scans   int32 // how often the tests read the whole of a string
	missing bool  // it matches if the object lacks the key
}

// test is a condition for a string, float64, bool or nil.
type test func(value any) bool

func (c *condition) accepts(value any) bool {
	return c.exact.has(value) || slices.ContainsFunc(c.tests, func(t test) bool { return t(value) })
}

// values is a set of strings and numbers. Call sort after the last add.
type values struct {
	texts   []string
	numbers []float64
}

// add adds a string or a number, and reports whether the value is one.
func (v *values) add(value any) bool {
	switch value := value.(type) {
	case string:
		v.texts = append(v.texts, value)
	case float64:
		v.numbers = append(v.numbers, rounded(value))
	default:
		return false
	}
	return true
}

// sort prepares the set for has, and returns the steps of a search.
func (v *values) sort() (weight int32) {
	slices.Sort(v.texts)
	slices.Sort(v.numbers)
	for _, text := range v.texts {
		weight = max(weight, int32(len(text)/bytesPerStep))
	}
	return 1 + weight
}

func (v *values) has(value any) (found bool) {
	switch value := value.(type) {
	case string:
		_, found = slices.BinarySearch(v.texts, value)
	case float64:
		_, found = slices.BinarySearch(v.numbers, rounded(value))
	}
	return found
}

// rounded returns a number with the five decimals that Amazon compares.
func rounded(n float64) float64 {
	if math.Abs(n) > maxNumber {
		return n
	}
	return math.Round(n*1e5) / 1e5
}

func (r *parser) condition(key string, list []any) (c condition, _ error) {
	if len(list) == 0 {
		return c, fmt.Errorf("%.80q has an empty array", key)
	}
	r.bytes += valueBytes * len(list)
	for _, item := range list {
		if err := r.item(&c, item); err != nil {
			return c, fmt.Errorf("%.80q: %w", key, err)
		}
	}
	c.weight += c.exact.sort() + int32(len(c.tests))
	return c, nil
}

// item adds an exact value or an operator to a condition.
func (r *parser) item(c *condition, item any) (err error) {
	if c.exact.add(item) {
		return r.checkNumber(item)
	}
	var t test
	switch name, operand := operatorOf(item); {
	case item == nil, item == true, item == false:
		t = func(value any) bool { return value == item }
	case name == "":
		return errors.New("a value must be a string, a number, true, false, null, or an object with one operator")
	case name == "exists" && operand == false:
		c.missing = true
		return nil
	case name == "exists" && operand == true:
		t = func(value any) bool { return value != nil && value != "" }
	case name == "exists":
		return errors.New("exists must be true or false")
	case name == "numeric":
		t, err = r.numeric(operand)
	case name == "anything-but":
		t, err = r.anythingBut(c, operand)
	default:
		t, err = r.textTest(c, name, operand)
	}
	c.tests = append(c.tests, t)
	return err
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

func (r *parser) checkNumber(value any) error {
	if n, _ := value.(float64); r.limited && math.Abs(n) > maxNumber {
		return fmt.Errorf("the number %v is not between -1,000,000,000 and 1,000,000,000", n)
	}
	return nil
}

// textOperators has a function for each operator on strings, which parses its operand.
var textOperators = map[string]func(operand string) (func(value string) bool, error){
	"prefix":             comparing(strings.HasPrefix),
	"suffix":             comparing(strings.HasSuffix),
	"equals-ignore-case": comparing(strings.EqualFold),
	"cidr":               parseCIDR,
	"wildcard":           parseWildcard,
}

func comparing(compare func(value, operand string) bool) func(string) (func(string) bool, error) {
	return func(operand string) (func(string) bool, error) {
		return func(value string) bool { return compare(value, operand) }, nil
	}
}

// textTest returns the test of an operator on strings, and adds its work to c.
func (r *parser) textTest(c *condition, name string, operand any) (test, error) {
	parse := textOperators[name]
	text, ok := operand.(string)
	switch {
	case parse == nil:
		return nil, fmt.Errorf("the operator %.80q is not supported: use %s", name, strings.Join(slices.Concat(firstOperators, newOperators), ", "))
	case !ok:
		return nil, fmt.Errorf("%s needs a string", name)
	case slices.Contains(newOperators, name):
		r.newOperator = name
	}
	c.weight += int32(len(text) / bytesPerStep)
	r.bytes += valueBytes
	if name == "wildcard" {
		stars := strings.Count(text, "*")
		c.weight += int32(stars)
		c.scans++
		r.bytes += valueBytes * stars
	}
	accepts, err := parse(text)
	return func(value any) bool {
		s, ok := value.(string)
		return ok && accepts(s)
	}, err
}

func parseCIDR(operand string) (func(string) bool, error) {
	const longestAddress = len("ffff:ffff:ffff:ffff:ffff:ffff:255.255.255.255")
	network, err := netip.ParsePrefix(operand)
	if err != nil {
		return nil, fmt.Errorf("cidr needs a network like 10.0.0.0/24, unlike %.80q", operand)
	}
	return func(value string) bool {
		if len(value) > longestAddress {
			return false
		}
		address, err := netip.ParseAddr(value)
		return err == nil && network.Contains(address)
	}, nil
}

// parseWildcard accepts a pattern in which * stands for any text, \* for a star and \\ for a backslash.
func parseWildcard(pattern string) (func(string) bool, error) {
	var parts []string // the texts around the stars
	var part []byte
	for i := 0; i < len(pattern); i++ {
		switch rest := pattern[i:]; {
		case strings.HasPrefix(rest, `\*`), strings.HasPrefix(rest, `\\`):
			i++
			part = append(part, pattern[i])
		case rest[0] == '\\':
			return nil, errors.New(`in a wildcard, a backslash can only stand before * or another backslash`)
		case strings.HasPrefix(rest, "**"):
			return nil, errors.New("a wildcard cannot have two stars in a row")
		case rest[0] == '*':
			parts, part = append(parts, string(part)), nil
		default:
			part = append(part, rest[0])
		}
	}
	last := string(part)
	if parts == nil {
		return func(value string) bool { return value == last }, nil
	}
	return func(value string) bool {
		rest, ok := strings.CutPrefix(value, parts[0])
		for i := 1; i < len(parts) && ok; i++ {
			_, rest, ok = strings.Cut(rest, parts[i])
		}
		return ok && strings.HasSuffix(rest, last)
	}, nil
}

// anythingBut accepts strings and numbers, or an operator for strings. Each can have one operand or an array.
func (r *parser) anythingBut(c *condition, operand any) (test, error) {
	name, inner := operatorOf(operand)
	if name != "" {
		operand = inner
	}
	list, isList := operand.([]any)
	if !isList {
		list = []any{operand}
	}
	if len(list) == 0 || (r.limited && len(list) > maxCombinations) {
		return nil, fmt.Errorf("anything-but needs 1 to %d values", maxCombinations)
	}
	r.bytes += keyBytes + valueBytes*len(list)
	var excluded condition
	for _, item := range list {
		if name == "" && excluded.exact.add(item) {
			continue
		}
		if name == "" || name == "cidr" {
			return nil, errors.New("anything-but needs strings or numbers, or prefix, suffix, equals-ignore-case or wildcard")
		}
		t, err := r.textTest(c, name, item)
		if err != nil {
			return nil, fmt.Errorf("anything-but: %w", err)
		}
		excluded.tests = append(excluded.tests, t)
	}
	c.weight += excluded.exact.sort() + int32(len(excluded.tests))
	return func(value any) bool { return !excluded.accepts(value) }, nil
}

var errNumeric = errors.New(`numeric needs an array like ["=", 5], [">", 0] or [">=", 0, "<", 10]`)

func (r *parser) numeric(operand any) (test, error) {
	list, _ := operand.([]any)
	isRange := len(list) == 4 && (list[0] == ">" || list[0] == ">=") && (list[2] == "<" || list[2] == "<=")
	if len(list) != 2 && !isRange {
		return nil, errNumeric
	}
	low, high := math.Inf(-1), math.Inf(1)
	for pair := range slices.Chunk(list, 2) {
		n, ok := pair[1].(float64)
		if err := r.checkNumber(n); err != nil || !ok {
			return nil, cmp.Or(err, errNumeric)
		}
		switch n := rounded(n); pair[0] {
		case "=":
			low, high = n, n
		case ">=":
			low = n
		case ">":
			low = math.Nextafter(n, math.Inf(1))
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
		return ok && low <= rounded(n) && rounded(n) <= high
	}, nil
}
