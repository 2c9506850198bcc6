package access

import "slices"

// MayBind reports whether a user may own a binding from an exchange to a queue or another exchange.
func (r *Rules) MayBind(user, source, destination string) bool {
	return r.May(user, Consume, source) && !slices.ContainsFunc(BindVerbs(), func(v Verb) bool { return !r.May(user, v, destination) })
}

// BindVerbs returns the rights that a binding needs on its destination. On its source it needs Consume.
func BindVerbs() []Verb { return []Verb{Manage, Publish} }
