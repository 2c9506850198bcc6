package access

import "slices"

// MaySchedule reports whether a user may own a schedule of a queue or topic.
func (r *Rules) MaySchedule(user, target string) bool {
	return !slices.ContainsFunc(ScheduleVerbs(), func(v Verb) bool { return !r.May(user, v, target) })
}

// ScheduleVerbs returns the rights that a schedule needs on its target.
func ScheduleVerbs() []Verb { return []Verb{Manage, Publish} }
