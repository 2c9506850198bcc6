package filter

import "slices"

// The work for one message is bounded. A policy that needs more lets the message pass: a refusal would stop the
// other subscribers too, and no match would lose it.
const (
	policySteps  = 1 << 20 // for one policy, which is about 10 ms
	messageSteps = 1 << 22 // for all together
	leastSteps   = 1 << 10 // for each policy after that, which is enough without long arrays
	bytesPerStep = 32
)

// Matcher matches policies against one message, and counts their work. The zero value is ready.
type Matcher struct{ steps, limit int }

// Match reports whether a policy lets a message pass. As at Amazon, a message without any key passes no policy.
func (m *Matcher) Match(p *Policy, message map[string]any) bool {
	m.limit = m.steps + max(leastSteps, min(policySteps, messageSteps-m.steps))
	return p == nil || (len(message) > 0 && (m.object(p, message) || m.steps > m.limit))
}

func (m *Matcher) object(p *Policy, object map[string]any) bool {
	for i := range p.fields {
		f := &p.fields[i]
		if value, has := object[f.name]; !m.value(f, value, has) {
			return false
		}
	}
	return p.alternatives == nil || slices.ContainsFunc(p.alternatives, func(p *Policy) bool { return m.object(p, object) })
}

// value reports whether the value of a key matches. An array matches if one of its elements does.
func (m *Matcher) value(f *field, value any, has bool) bool {
	if m.steps += 1 + f.weight; m.steps > m.limit {
		return true // this ends the search in an array
	}
	list, isList := value.([]any)
	object, isObject := value.(map[string]any)
	switch {
	case len(list) > 0:
		return slices.ContainsFunc(list, func(element any) bool { return m.value(f, element, true) })
	case f.nested != nil:
		return m.object(f.nested, object)
	case !has || isList || isObject:
		return f.missing
	}
	value = rounded(value)
	return slices.ContainsFunc(f.tests, func(t test) bool { return t(value) })
}
