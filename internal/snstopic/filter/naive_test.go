package filter

import (
	"encoding/json"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The naive matcher reads the JSON of a policy. It splits the keys of both documents at their dots, and tries every
// combination of the elements of arrays.

func naiveMatch(policy, message map[string]any) bool {
	return len(message) > 0 && naiveObjects([]map[string]any{policy}, []any{message})
}

// naiveObjects reports whether all policies match the values at one path of a message.
func naiveObjects(policies []map[string]any, values []any) bool {
	for i, policy := range policies {
		if list, _ := policy[orKey].([]any); areAlternatives(list) {
			rest := slices.Clone(policies)
			rest[i] = maps.Clone(policy)
			delete(rest[i], orKey)
			return slices.ContainsFunc(list, func(p any) bool { return naiveObjects(append(rest, p.(map[string]any)), values) })
		}
	}
	below := map[string][]map[string]any{}
	for _, policy := range policies {
		for key, want := range policy {
			name, want := splitKey(key, want)
			list, isList := want.([]any)
			switch {
			case !isList:
				below[name] = append(below[name], want.(map[string]any))
			case !slices.ContainsFunc(variants(values, name), func(v []any) bool { return naiveCondition(list, v) }):
				return false
			}
		}
	}
	for name, inner := range below {
		if !slices.ContainsFunc(variants(values, name), func(v []any) bool { return naiveObjects(inner, v) }) {
			return false
		}
	}
	return true
}

// splitKey turns "a.b": v into "a": {"b": v}.
func splitKey(key string, value any) (string, any) {
	parts := strings.Split(key, ".")
	for i, part := range slices.Backward(parts[1:]) {
		if _, isList := value.([]any); isList && part == orKey && i == len(parts)-2 {
			part = literalOr
		}
		value = map[string]any{part: value}
	}
	return parts[0], value
}

// literalOr stands for the last part of a key such as "a.$or", which has no alternatives.
const literalOr = "\xff"

// variants returns the values below a name, once for each way to choose one element of each array.
func variants(objects []any, name string) [][]any {
	all := [][]any{nil}
	plain := strings.NewReplacer(literalOr, orKey).Replace
	for _, o := range objects {
		object, _ := o.(map[string]any)
		for key, value := range object {
			first, value := splitKey(key, value)
			if plain(first) != plain(name) {
				continue
			}
			var longer [][]any
			for _, element := range elements(value) {
				for _, variant := range all {
					longer = append(longer, append(slices.Clone(variant), element))
				}
			}
			all = longer
		}
	}
	return all
}

// elements flattens arrays. An empty one is like an empty object.
func elements(value any) (all []any) {
	list, isList := value.([]any)
	switch {
	case !isList:
		return []any{value}
	case len(list) == 0:
		return []any{map[string]any{}}
	}
	for _, element := range list {
		all = append(all, elements(element)...)
	}
	return all
}

func naiveCondition(items, values []any) bool {
	scalars := slices.DeleteFunc(slices.Clone(values), func(v any) bool { _, isObject := v.(map[string]any); return isObject })
	return slices.ContainsFunc(items, func(item any) bool {
		if name, operand := operatorOf(item); name == "exists" && operand == false {
			return len(scalars) == 0
		}
		return slices.ContainsFunc(scalars, func(v any) bool { return naiveItem(item, v) })
	})
}

func fiveDecimals(value any) any {
	if n, ok := value.(float64); ok && math.Abs(n) <= 1e9 {
		return math.Round(n*1e5) / 1e5
	}
	return value
}

var wildcardPart = regexp.MustCompile(`(?s)\\.|.`)

func naiveItem(item, value any) bool {
	name, operand := operatorOf(item)
	text, isText := value.(string)
	switch name {
	case "":
		return fiveDecimals(item) == fiveDecimals(value)
	case "exists":
		return value != nil && value != ""
	case "prefix":
		return isText && strings.HasPrefix(text, operand.(string))
	case "suffix":
		return isText && strings.HasSuffix(text, operand.(string))
	case "equals-ignore-case":
		return isText && strings.EqualFold(text, operand.(string))
	case "cidr":
		address, _ := netip.ParseAddr(text)
		return netip.MustParsePrefix(operand.(string)).Contains(address)
	case "wildcard":
		pattern := wildcardPart.ReplaceAllStringFunc(operand.(string), func(part string) string {
			if part == "*" {
				return ".*"
			}
			return regexp.QuoteMeta(strings.TrimPrefix(part, `\`))
		})
		return isText && regexp.MustCompile(`(?s)^`+pattern+`$`).MatchString(text)
	case "numeric":
		n, ok := fiveDecimals(value).(float64)
		for pair := range slices.Chunk(operand.([]any), 2) {
			bound := fiveDecimals(pair[1]).(float64)
			ok = ok && map[any]bool{"=": n == bound, "<": n < bound, "<=": n <= bound, ">": n > bound, ">=": n >= bound}[pair[0]]
		}
		return ok
	}
	inner, operands := operatorOf(operand) // of anything-but
	if inner == "" {
		return !slices.ContainsFunc(elements(operand), func(x any) bool { return naiveItem(x, value) })
	}
	return !slices.ContainsFunc(elements(operands), func(x any) bool { return naiveItem(map[string]any{inner: x}, value) })
}

// generator makes JSON from so few keys and values that policies and messages often meet.
type generator struct{ *rand.Rand }

func (g generator) oneOf(texts ...string) string { return texts[g.IntN(len(texts))] }

func (g generator) joined(n int, item func() string) string {
	items := make([]string, n)
	for i := range items {
		items[i] = item()
	}
	return strings.Join(items, ",")
}

func (g generator) key() string {
	return g.oneOf(`"a"`, `"a"`, `"a"`, `"b"`, `"b"`, `"a.a"`, `"a.b"`, `"b.a"`, `"a.a.b"`, `"a."`, `""`) + ":"
}

func (g generator) scalar() string {
	return g.oneOf(`"x"`, `"x"`, `"xy"`, `"X"`, `"x*y"`, `""`, `"10.0.0.1"`, `1`, `1`, `1.000001`, `2`, `-0`, `true`, `null`)
}

func (g generator) item() string {
	if g.IntN(2) == 0 {
		return g.scalar()
	}
	return g.oneOf(`{"exists":false}`, `{"exists":false}`, `{"exists":true}`, `{"prefix":"x"}`, `{"suffix":"y"}`, `{"equals-ignore-case":"X"}`,
		`{"anything-but":["x",1]}`, `{"anything-but":{"prefix":"x"}}`, `{"anything-but":{"wildcard":["*y","X"]}}`, `{"numeric":[">",0,"<=",1]}`,
		`{"numeric":["<",1]}`, `{"cidr":"10.0.0.0/8"}`, `{"wildcard":"x*"}`, `{"wildcard":"*x*y"}`, `{"wildcard":"x*x"}`, `{"wildcard":"*\\**"}`)
}

func (g generator) policy(depth int) string {
	return "{" + g.joined(1+g.IntN(2), func() string {
		switch n := g.IntN(10); {
		case depth > 0 && n < 3:
			return g.key() + g.policy(depth-1)
		case depth > 0 && n == 3:
			return `"$or":[` + g.joined(2, func() string { return g.policy(depth - 1) }) + "]"
		}
		return g.key() + "[" + g.joined(1+g.IntN(4), g.item) + "]"
	}) + "}"
}

func (g generator) object(depth int) string {
	return "{" + g.joined(g.IntN(3+depth), func() string { return g.key() + g.value(depth-1) }) + "}"
}

func (g generator) value(depth int) string {
	switch n := g.IntN(100); {
	case n == 0:
		return "[" + strings.Repeat(g.scalar()+",", longArray) + g.value(depth-1) + "]"
	case depth >= 0 && n < 35:
		return g.object(depth)
	case depth >= 0 && n < 60:
		return "[" + g.joined(g.IntN(4), func() string { return g.value(depth - g.IntN(2)) }) + "]"
	}
	return g.scalar()
}

func TestTheMatcherAgreesWithANaiveOne(t *testing.T) {
	const messages, policies = 100, 200
	g := generator{rand.New(rand.NewPCG(1, 2))}
	texts, parsed, decoded := make([]string, policies), make([]*Policy, policies), make([]map[string]any, policies)
	for i := range texts {
		texts[i] = g.policy(2)
		parsed[i], decoded[i] = parse(t, texts[i]), decode(t, texts[i])
	}
	passed := 0
	for range messages {
		var m Matcher // as in a publish, one for all policies
		var message map[string]any
		text := g.object(3)
		require.NoError(t, json.Unmarshal([]byte(text), &message))
		for i, p := range parsed {
			passes := match(t, &m, p, message)
			require.Equal(t, naiveMatch(decoded[i], message), passes, "%s with %s", texts[i], text)
			if passes {
				passed++
			}
		}
	}
	require.InDelta(t, 0.5, float64(passed)/(messages*policies), 0.4, "both results must be common")
}
