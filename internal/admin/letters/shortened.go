package letters

import "strings"

// The state machine shortens errors when memory is short (fsm/shorterror.go). Such an error ends with a gap, or is
// one line with a gap in its middle.
const (
	gap        = "…"
	shortBytes = 256 // at most
	halfBytes  = 123 // at least, on each side of a gap in the middle
)

func isShortened(text string) bool {
	return (len(text) <= shortBytes && strings.HasSuffix(text, "\n"+gap)) || lacksMiddle(text)
}

func lacksMiddle(text string) bool {
	return len(text) > 2*halfBytes && len(text) <= shortBytes && strings.Contains(text[halfBytes:len(text)-halfBytes], gap)
}

// summaryEnds is like Summary without the middle of a long line, so it is equal for a whole and a shortened error.
func summaryEnds(text string) string {
	line := Summary(text)
	if len(line) <= 2*halfBytes {
		return line
	}
	return strings.ToValidUTF8(line[:halfBytes], "") + gap + strings.ToValidUTF8(line[len(line)-halfBytes:], "")
}
