package letters

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/internal/text/visible"
)

// Errors such as "order 17 is unknown" and "order 18 is unknown" have one cause, but "HTTP 503" and
// "HTTP 404" have two. So a number is left out only if it has many values, and is not named as a code.

const (
	codesMax   = 12 // values of a number that are told apart
	codeDigits = 5  // of the longest code
	numbersMax = 32 // of an error; further numbers are never left out
)

var (
	number     = regexp.MustCompile(`[0-9a-fA-F]*[0-9][0-9a-fA-F]*`)
	beforeCode = []string{"http", "status", "code", "errno", "sqlstate"}
)

// errorPattern are the parts of an error around the numbers that are left out.
type errorPattern []string

func (p errorPattern) title() string { return visible.Lines(strings.Join(p, "…")) }

// key identifies a pattern in a form. Browsers change line breaks and bytes that are no text, so it
// has only visible ASCII characters, beside "…".
func (p errorPattern) key() string {
	parts := make([]string, len(p))
	for i, part := range p {
		quoted := strconv.QuoteToASCII(part)
		parts[i] = quoted[1 : len(quoted)-1]
	}
	return strings.Join(parts, "…")
}

// longest returns the longest text that all errors of the pattern contain, and a command can be given.
func (p errorPattern) longest() (most string) {
	for _, part := range p {
		for piece := range strings.FieldsFuncSeq(part, func(r rune) bool { return r == 0 || string(r) == gap }) {
			if len(piece) > len(most) {
				most = piece
			}
		}
	}
	return most
}

// errorPatterns finds the patterns of a set of errors: first learn each error, then ask for each.
type errorPatterns struct {
	values map[string][][]string // by the words of an error: the first values of each of its numbers
}

// split returns the texts around the numbers of an error, and the numbers.
func split(text string) (words errorPattern, numbers []string) {
	from := 0
	for _, at := range number.FindAllStringIndex(text, numbersMax) {
		if before := text[from:at[0]]; at[1]-at[0] > codeDigits || !namesCode(before) {
			words, numbers, from = append(words, before), append(numbers, text[at[0]:at[1]]), at[1]
		}
	}
	return append(words, text[from:]), numbers
}

func namesCode(before string) bool {
	before = strings.ToLower(strings.TrimRight(before, ` :="`))
	return slices.ContainsFunc(beforeCode, func(word string) bool { return strings.HasSuffix(before, word) })
}

func (e *errorPatterns) learn(text string) {
	words, numbers := split(text)
	key := words.key()
	if e.values == nil {
		e.values = map[string][][]string{}
	}
	if e.values[key] == nil {
		e.values[key] = make([][]string, len(numbers))
	}
	for i, seen := range e.values[key] {
		if len(seen) <= codesMax && !slices.Contains(seen, numbers[i]) {
			e.values[key][i] = append(seen, numbers[i])
		}
	}
}

func (e *errorPatterns) of(text string) errorPattern {
	words, numbers := split(text)
	p := errorPattern{words[0]}
	for i, seen := range e.values[words.key()] {
		if len(seen) > codesMax {
			p = append(p, words[i+1])
		} else {
			p[len(p)-1] += numbers[i] + words[i+1]
		}
	}
	return p
}
