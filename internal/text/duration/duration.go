// Package duration reads and writes durations as people give them: those of
// the package time, and days.
package duration

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// Day is 24 hours, whatever the calendar says.
const Day = 24 * time.Hour

// Parse reads what time.ParseDuration reads, and the unit d for days, as in
// 7d, 1d12h and 1.5d.
func Parse(text string) (time.Duration, error) {
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	rest, negative := strings.CutPrefix(text, "-")
	if !negative {
		rest = strings.TrimPrefix(rest, "+")
	}
	var sum time.Duration
	for {
		number, unit, after := cutTerm(rest)
		factor := time.Duration(1)
		if unit == "d" {
			unit, factor = "h", 24
		}
		_, badNumber := strconv.ParseFloat(number, 64)
		if _, badUnit := time.ParseDuration("1" + unit); badNumber != nil || badUnit != nil {
			return 0, fmt.Errorf("%q is not a duration: want a number with ms, s, m, h or d, such as 30s, 1h30m or 7d", text)
		}
		term, err := time.ParseDuration(number + unit)
		if err != nil || term > (math.MaxInt64-sum)/factor {
			return 0, fmt.Errorf("%q is too long: a duration is at most %dd", text, math.MaxInt64/Day)
		}
		sum += term * factor
		if rest = after; rest == "" {
			break
		}
	}
	if negative {
		sum = -sum
	}
	return sum, nil
}

// cutTerm splits the first number and its unit from the text.
func cutTerm(text string) (number, unit, rest string) {
	const digits = "0123456789."
	rest = strings.TrimLeft(text, digits)
	number = text[:len(text)-len(rest)]
	if end := strings.IndexAny(rest, digits); end >= 0 {
		return number, rest[:end], rest[end:]
	}
	return number, rest, ""
}

// Format returns a short text that Parse reads back exactly, such as 7d, 1h30m
// or 250ms. It leaves out the units that are zero.
func Format(d time.Duration) string {
	if d == 0 || d == math.MinInt64 {
		return d.String()
	}
	var text strings.Builder
	if d < 0 {
		text.WriteByte('-')
		d = -d
	}
	for _, u := range []struct {
		name string
		size time.Duration
	}{{"d", Day}, {"h", time.Hour}, {"m", time.Minute}} {
		if d >= u.size {
			fmt.Fprintf(&text, "%d%s", int64(d/u.size), u.name)
			d %= u.size
		}
	}
	if d > 0 {
		text.WriteString(d.String())
	}
	return text.String()
}

// In returns "in 7s" for an event that is this far away, rounded up to a second. An overdue event is "in 1s".
func In(d time.Duration) string {
	return "in " + Format(max(d+time.Second-1, time.Second).Truncate(time.Second))
}
