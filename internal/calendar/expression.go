package calendar

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"

	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// searchYears is longer than any wait for a date: 40 years, for the fifth Monday of a February.
	searchYears = 50

	allHours = 1<<24 - 1
)

// parser reads what crontab(5) reads, and also L, W and #. As there, a day is due if it matches the
// day of the month or the day of the week, unless one of the two begins with a star.
var parser = cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor |
	cron.Extended | cron.DowOrDom | cron.StepWildcard).WithMaxSearchYears(searchYears)

// field is one of the five parts of an expression.
type field struct {
	name      string
	low, high int
	words     string // that it takes besides numbers
	ofDays    bool
}

var fields = [...]field{
	{name: "minute", high: 59},
	{name: "hour", high: 23},
	{name: "day of the month", low: 1, high: 31, words: " or L", ofDays: true},
	{name: "month", low: 1, high: 12, words: " or JAN-DEC"},
	{name: "day of the week", high: 7, words: " or SUN-SAT", ofDays: true},
}

// forParser rewrites the items of a list that the library reads otherwise than crontab(5). It refuses
// a step of a whole round, such as */60, and takes a star anywhere in a list of days for its beginning.
func (f field) forParser(word string) string {
	items := strings.Split(word, ",")
	for i, item := range items {
		switch {
		case !f.ofDays && item == fmt.Sprintf("*/%d", f.high-f.low+1):
			items[i] = strconv.Itoa(f.low)
		case i > 0 && (item == "*" || item == "*/1"):
			items[i] = fmt.Sprintf("%d-%d", f.low, f.high)
		}
	}
	return strings.Join(items, ",")
}

var shorthands = []string{"@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually"}

// expression is a cron expression. It knows no zones: its times are readings of a clock, written as UTC.
type expression struct {
	spec *cron.SpecSchedule
}

// next returns the first reading after t that matches.
func (e *expression) next(t time.Time) time.Time { return e.spec.Next(t) }

// hourly reports whether the expression names every hour of the day.
func (e *expression) hourly() bool { return e.spec.Hour&allHours == allHours }

func parse(text string) (*expression, error) {
	words := strings.Fields(text)
	switch {
	case len(text) > api.MaxCronBytes:
		return nil, fmt.Errorf("it has %d bytes, and at most %d are allowed", len(text), api.MaxCronBytes)
	case strings.Contains(text, "TZ="):
		return nil, errors.New("give the time zone separately, not in the expression")
	case len(words) > 0 && words[0] == "@every":
		return nil, errors.New("give an interval in place of the expression")
	case len(words) == 1 && strings.HasPrefix(words[0], "@"):
		if words[0] = strings.ToLower(words[0]); !slices.Contains(shorthands, words[0]) {
			return nil, fmt.Errorf("the names are %s", strings.Join(shorthands, ", "))
		}
	default:
		if err := readFields(words); err != nil {
			return nil, err
		}
	}
	parsed, err := parser.Parse("TZ=UTC " + strings.Join(words, " "))
	spec, ok := parsed.(*cron.SpecSchedule)
	if err != nil || !ok {
		return nil, errors.New("it is not a cron expression such as \"0 3 * * *\"")
	}
	e := &expression{spec}
	if e.next(time.Unix(0, 0).UTC()).IsZero() {
		return nil, errors.New("it never comes true, because none of its months has such a day")
	}
	return e, nil
}

// readFields rewrites each field for the parser, and reads it alone, so that an error can name it.
func readFields(words []string) error {
	if len(words) != len(fields) {
		return fmt.Errorf("it needs 5 fields and has %d: minute, hour, day of the month, month and day of the week, as in \"0 3 * * *\"", len(words))
	}
	for i, word := range words {
		f := fields[i]
		words[i] = f.forParser(word)
		alone := []string{"*", "*", "*", "*", "*"}
		alone[i] = words[i]
		_, err := parser.Parse(strings.Join(alone, " "))
		if err == nil && !slices.ContainsFunc(strings.Split(word, ","), misread) {
			continue
		}
		advice := ""
		if strings.Contains(word, "/") {
			advice = ". A step must be smaller than its range; for other rhythms, use an interval"
		}
		return fmt.Errorf("the %s is %.40q: it takes %d-%d%s, *, and lists, ranges and steps of these%s", f.name, word, f.low, f.high, f.words, advice)
	}
	return nil
}

// misread reports whether the library would accept an item of a list although it is a mistake: it
// ignores an empty item, and reads "*-5" as "*".
func misread(item string) bool {
	return item == "" || strings.HasPrefix(item, "*-") || strings.HasPrefix(item, "?-") || strings.HasPrefix(item, "@")
}
