package access

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// All is the pattern that matches every name. As a name in Rules.May, it asks for the right
// on all names.
const All = ">"

// DefaultVhost is the pattern that matches every name that does not begin with VhostRoot. It needs
// machine version 4.
const DefaultVhost = "/>"

// VhostRoot begins the names of all virtual hosts of AMQP but the default one.
const VhostRoot = "vhost."

// CheckPattern returns why a pattern is invalid, or nil. A pattern is a name, or words with dots
// between them, where * is any one word, and > at the end is one or more words.
func CheckPattern(pattern string) error {
	if pattern == DefaultVhost {
		return nil
	}
	if pattern == "" {
		return errors.New("a pattern is empty")
	}
	if len(pattern) > api.MaxSystemNameBytes {
		return fmt.Errorf("pattern %.32q... is longer than %d bytes", pattern, api.MaxSystemNameBytes)
	}
	for rest, more := pattern, true; more; {
		var word string
		word, rest, more = strings.Cut(rest, ".")
		switch {
		case isWord(word), word == "*", word == ">" && !more, word == "" && !hasWildcard(pattern):
		case word == "":
			return fmt.Errorf("pattern %q has a wildcard and an empty word", pattern)
		case hasWildcard(word):
			return fmt.Errorf("pattern %q: * must be a whole word, and > the whole last word, as in orders.* or orders.>", pattern)
		default:
			return fmt.Errorf("pattern %q has a character outside of A-Z a-z 0-9 _ - . * >", pattern)
		}
	}
	return nil
}

func hasWildcard(pattern string) bool { return strings.ContainsAny(pattern, "*>") }

// allows reports whether a pattern gives a right on a name. If name is a pattern, too, it must
// give the right on all names that it matches.
//
// A dead-letter queue has the rights of its queue. Wildcards do not match its suffix: otherwise
// "orders.*" would give the dead letters of the queue "orders".
func allows(pattern, name string) bool {
	if queue, dead := strings.CutSuffix(name, api.DeadLetterSuffix); dead {
		return matches(strings.TrimSuffix(pattern, api.DeadLetterSuffix), queue)
	}
	return matches(pattern, name)
}

// matches compares word by word. Unlike api.FilterMatches it does not allocate, and a name with
// an empty word matches only itself, All and DefaultVhost.
func matches(pattern, name string) bool {
	switch {
	case pattern == All || pattern == name:
		return true
	case name == DefaultVhost:
		return false
	case pattern == DefaultVhost:
		return name != "" && name != All && !strings.HasPrefix(name, VhostRoot) && !strings.HasPrefix(name, "*.")
	}
	for rest := name; ; {
		want, patternRest, patternGoesOn := strings.Cut(pattern, ".")
		word, nameRest, nameGoesOn := strings.Cut(rest, ".")
		switch {
		case word == "":
			return false
		case want == ">":
			return !strings.Contains(rest, "..") && !strings.HasSuffix(rest, ".")
		case word == ">", want != "*" && want != word, patternGoesOn != nameGoesOn:
			return false
		case !nameGoesOn:
			return true
		}
		pattern, rest = patternRest, nameRest
	}
}

// reachesBelow reports whether the pattern of a right matches a name that begins with a prefix, which
// is that of Rules.MayUnder.
func reachesBelow(granted, prefix string) bool {
	switch {
	case granted == DefaultVhost:
		return !strings.HasPrefix(prefix, VhostRoot)
	case prefix == "":
		return !strings.HasPrefix(granted, VhostRoot)
	}
	for prefix != "" {
		var want, word string
		var more bool
		want, granted, more = strings.Cut(granted, ".")
		word, prefix, _ = strings.Cut(prefix, ".")
		if want == All {
			return true
		}
		if !more || want != "*" && want != word {
			return false
		}
	}
	return true
}

// Clients before machine version 4 cannot parse a document with DefaultVhost. They get one without it,
// and their changes keep it.

func (u *User) lists() [len(NameVerbs)]*[]string {
	return [...]*[]string{&u.Publish, &u.Consume, &u.Manage, &u.Look}
}

// UsesDefaultVhost reports whether a user has the pattern DefaultVhost.
func (d Document) UsesDefaultVhost() bool {
	return slices.ContainsFunc(d.Users, func(u User) bool {
		return slices.ContainsFunc(NameVerbs[:], func(v Verb) bool { return slices.Contains(u.Patterns(v), DefaultVhost) })
	})
}

// TextForOldClients is like Text, but leaves out DefaultVhost.
func (r *Rules) TextForOldClients() []byte {
	if !r.defaultVhost {
		return r.text
	}
	d := r.Document()
	for i := range d.Users {
		for _, list := range d.Users[i].lists() {
			*list = slices.DeleteFunc(*list, func(p string) bool { return p == DefaultVhost })
		}
	}
	return d.Encode()
}

// CompleteText adds the patterns that TextForOldClients leaves out to the users that a changed document
// still has. It returns an invalid document as it is.
func (r *Rules) CompleteText(text []byte) []byte {
	if !r.defaultVhost {
		return text
	}
	d, err := Parse(text)
	if err != nil {
		return text
	}
	for i := range d.Users {
		was := r.users[d.Users[i].Name]
		for v, list := range d.Users[i].lists() {
			if was != nil && slices.Contains(*was.lists()[v], DefaultVhost) && !slices.Contains(*list, DefaultVhost) {
				*list = append(*list, DefaultVhost)
			}
		}
	}
	return d.Encode()
}
