package access

import (
	"errors"
	"fmt"
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// All is the pattern that matches every name. As a name in Rules.May, it asks for the right
// on all names.
const All = ">"

// CheckPattern returns why a pattern is invalid, or nil. A pattern is a name, or words with dots
// between them, where * is any one word, and > at the end is one or more words.
func CheckPattern(pattern string) error {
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
// an empty word matches only itself and All.
func matches(pattern, name string) bool {
	if pattern == All || pattern == name {
		return true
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
