package access

// MayBind reports whether a user may own a binding from an exchange to a queue or another exchange.
func (r *Rules) MayBind(user, source, destination string) bool {
	return r.May(user, Consume, source) && r.May(user, Bind, destination)
}

// BindVerbs returns the rights that together include Bind. On its source, a binding needs Consume.
func BindVerbs() []Verb { return []Verb{Manage, Publish} }
