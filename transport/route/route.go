// Package route finds the shard that owns the name of a queue or topic. Clients, nodes and
// the state machine all use it, so its results never change.
package route

import (
	"fmt"
	"hash/fnv"
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Main is the group of the shard "main", which owns every name without an assignment.
const Main uint32 = 0

// anyRest is the end of a pattern that matches a prefix.
const anyRest = ".>"

// Assignment gives names to a shard, or spreads them over several.
type Assignment struct {
	// Pattern is a name, or a prefix such as "billing.>".
	Pattern string `json:"pattern"`
	// Groups has the owner. With several, a hash of the word after the prefix chooses one.
	Groups []uint32 `json:"groups"`
	// Implicit is set if the name was assigned only to create a memory queue or topic. It
	// is released when that no longer exists.
	Implicit bool `json:"implicit,omitempty" body:"required"`
}

// Prefix returns the text with which the names of a pattern begin, and whether the
// pattern matches more than one name.
func Prefix(pattern string) (prefix string, wildcard bool) {
	if strings.HasSuffix(pattern, anyRest) {
		return pattern[:len(pattern)-1], true
	}
	return pattern, false
}

// CheckPattern returns why a pattern cannot be assigned, or nil.
func CheckPattern(pattern string) error {
	name := strings.TrimSuffix(pattern, anyRest)
	switch {
	case name == "":
		return fmt.Errorf("%q is no name, and no prefix such as orders.>", pattern)
	case len(pattern) > api.MaxNameBytes:
		return fmt.Errorf("%.32q... is longer than %d bytes", pattern, api.MaxNameBytes)
	case strings.HasSuffix(pattern, api.DeadLetterSuffix):
		return fmt.Errorf("%q is a dead-letter queue, which is always in the shard of its queue", pattern)
	}
	for i := range len(name) {
		if !api.NameByte(name[i]) {
			return fmt.Errorf("%q is no name of A-Z a-z 0-9 _ - . and no prefix such as orders.>", pattern)
		}
	}
	return nil
}

// Table finds the owners of names. It never changes. In the zero Table, Main owns all names.
type Table struct {
	exact    map[string]*Assignment
	prefixes map[string]*Assignment // by the prefix with its last dot
}

// NewTable returns the table of assignments, which must not be changed afterwards. It
// ignores one without a group.
func NewTable(all []Assignment) Table {
	t := Table{exact: map[string]*Assignment{}, prefixes: map[string]*Assignment{}}
	for i := range all {
		switch text, wildcard := Prefix(all[i].Pattern); {
		case len(all[i].Groups) == 0:
		case wildcard:
			t.prefixes[text] = &all[i]
		default:
			t.exact[text] = &all[i]
		}
	}
	return t
}

// Match returns the longest assignment that matches a name, or nil. A dead-letter queue
// has the assignment of its queue.
func (t Table) Match(name string) *Assignment {
	name = strings.TrimSuffix(name, api.DeadLetterSuffix)
	if a := t.exact[name]; a != nil {
		return a
	}
	for end := len(name) - 2; end >= 0 && len(t.prefixes) > 0; end-- {
		if name[end] != '.' {
			continue
		}
		if a := t.prefixes[name[:end+1]]; a != nil {
			return a
		}
	}
	return nil
}

// Owner returns the group that owns a name.
func (t Table) Owner(name string) uint32 {
	a := t.Match(name)
	switch {
	case a == nil:
		return Main
	case len(a.Groups) == 1:
		return a.Groups[0]
	}
	prefix, _ := Prefix(a.Pattern)
	word, _, _ := strings.Cut(name[len(prefix):], ".")
	return a.Groups[spread(word, len(a.Groups))]
}

// spread returns a number below n. It mixes the 64-bit FNV-1a hash of the word once more,
// because words that differ in their last byte have hashes that differ in few bits.
func spread(word string, n int) int {
	h := fnv.New64a()
	h.Write([]byte(word))
	sum := h.Sum64()
	sum = (sum ^ sum>>32) * 0x9e3779b97f4a7c15
	return int((sum >> 32) % uint64(n))
}
