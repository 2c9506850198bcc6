package filter

import (
	"errors"
	"slices"
)

// maxCopies bounds the keys that distribute copies for one policy.
const maxCopies = 1 << 15

// distribute copies the other keys of a node into the alternatives of a choice, if they have keys below the same name.
// Those then share one node, so one element of an array must match them all.
func (r *parser) distribute(n *node) error {
	if i := sharingChoice(n); i >= 0 {
		choice := n.choices[i]
		n.choices = slices.Delete(n.choices, i, i+1)
		for _, alternative := range choice {
			alternative.merge(r.copy(n))
			if r.copies > maxCopies {
				return errors.New("it is too complex: its $or have too many combinations")
			}
		}
		*n = node{choices: [][]*node{choice}}
	}
	inner := slices.Concat(n.choices...)
	for _, f := range n.fields {
		if f.nested != nil {
			inner = append(inner, f.nested)
		}
	}
	for _, next := range inner {
		if err := r.distribute(next); err != nil {
			return err
		}
	}
	return nil
}

// sharingChoice returns the first choice that has keys below the same name as a field or an earlier choice, or -1.
func sharingChoice(n *node) int {
	if len(n.choices) == 0 {
		return -1
	}
	seen := map[string]bool{}
	for _, f := range n.fields {
		seen[f.name] = seen[f.name] || f.nested != nil
	}
	for i, choice := range n.choices {
		names := nestedNames(nil, choice)
		if slices.ContainsFunc(names, func(name string) bool { return seen[name] }) {
			return i
		}
		for _, name := range names {
			seen[name] = true
		}
	}
	return -1
}

// nestedNames appends the names that have keys below them in some alternative.
func nestedNames(names []string, choice []*node) []string {
	for _, n := range choice {
		for _, f := range n.fields {
			if f.nested != nil {
				names = append(names, f.name)
			}
		}
		names = nestedNames(names, slices.Concat(n.choices...))
	}
	return names
}

// copy returns a node with the same keys. Their conditions are shared.
func (r *parser) copy(n *node) *node {
	c := &node{fields: slices.Clone(n.fields)}
	r.copies += len(c.fields)
	for i, f := range c.fields {
		if f.nested != nil {
			c.fields[i].nested = r.copy(f.nested)
		}
	}
	for _, choice := range n.choices {
		choice = slices.Clone(choice)
		for i, alternative := range choice {
			choice[i] = r.copy(alternative)
		}
		c.choices = append(c.choices, choice)
	}
	return c
}
