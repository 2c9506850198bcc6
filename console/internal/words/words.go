// Package words writes numbers, times and names as all pages of the console show them.
package words

import (
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/text/visible"
)

// nameMax is the number of characters of a name that leave room for the numbers beside it.
const nameMax = 48

// Count returns a number with separators, or a short one if it is long.
func Count[N ~int | ~uint64](n N) string {
	if n >= 10_000_000 {
		return fmt.Sprintf("%.1f M", float64(n)/1e6)
	}
	return design.Number(float64(n))
}

// Plural returns a number with a noun, such as "2 messages".
func Plural[N ~int | ~uint64](n N, one string) string {
	if n == 1 {
		return "1 " + one
	}
	return Count(n) + " " + one + "s"
}

// Rate returns a rate, with a decimal if it is low.
func Rate(perSecond float32) string {
	switch {
	case perSecond == 0:
		return "0"
	case perSecond < 10:
		return fmt.Sprintf("%.1f", perSecond)
	}
	return Count(int(perSecond + 0.5))
}

// About returns a duration with about two digits. From two days on, it counts days.
func About(d time.Duration) string {
	switch {
	case d >= 2*duration.Day:
		return duration.Format(d.Round(time.Hour))
	case d > 0 && d < time.Millisecond:
		return "< 1ms"
	}
	return design.About(d)
}

// Ago returns how long ago something happened.
func Ago(d time.Duration) string {
	if d < time.Second {
		return "a moment ago"
	}
	return About(d.Round(time.Second)) + " ago"
}

// Last returns how long ago the last of some events happened, for the end of a line.
func Last(d time.Duration) string { return "the last one " + Ago(d) }

// Name returns a name for a line or a row. A long one loses its middle, because names with a common
// prefix differ at the end.
func Name(name string) string {
	if runes := []rune(name); len(runes) > nameMax {
		name = string(runes[:nameMax/2]) + "…" + string(runes[len(runes)-nameMax/2+1:])
	}
	return visible.Lines(name)
}

// dotsMark follows the names "." and ".." in an address, because a browser would resolve them. No name has it.
const dotsMark = "~"

// Path returns a name as a part of an address.
func Path(name string) string {
	if name == "." || name == ".." {
		return name + dotsMark
	}
	return url.PathEscape(name)
}

// FromPath returns the name in a part of an address, which the server has unescaped.
func FromPath(part string) string { return strings.TrimSuffix(part, dotsMark) }
