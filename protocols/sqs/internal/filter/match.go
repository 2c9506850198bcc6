package filter

import "slices"

const (
	// maxSteps bounds the work of all policies for one message to some tens of milliseconds.
	maxSteps     = 1 << 22
	bytesPerStep = 32
)

// Matcher matches policies against one message, and counts their work. The zero value is ready.
type Matcher struct{ steps int }

// Exhausted reports whether the policies have taken too much work. The results of Match mean nothing then.
func (m *Matcher) Exhausted() bool { return m.steps > maxSteps }

// Match reports whether a policy lets a message pass. As at Amazon, a message without any key passes no policy.
func (m *Matcher) Match(p *Policy, message map[string]any) bool {
	return p == nil || (len(message) > 0 && m.object(p, message))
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
	if m.steps += 1 + f.weight; m.Exhausted() {
		return false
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
	if text, ok := value.(string); ok {
		m.steps += len(f.tests) * (len(text) / bytesPerStep / bytesPerStep) // anything-but hashes it
	}
	value = rounded(value)
	return slices.ContainsFunc(f.tests, func(t test) bool { return t(value) })
}
