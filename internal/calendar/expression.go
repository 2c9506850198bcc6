package calendar

import (
	"errors"
	"fmt"
	"slices"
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
var parser = cron.NewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor |
	cron.Extended | cron.DowOrDom | cron.StepWildcard).WithMaxSearchYears(searchYears)

// fields has the name and the values of each field of an expression, for errors.
var fields = [...]struct{ name, values string }{
	{"minute", "0-59"}, {"hour", "0-23"}, {"day of the month", "1-31 or L"}, {"month", "1-12 or JAN-DEC"}, {"day of the week", "0-7 or SUN-SAT"},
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
		if err := checkFields(words); err != nil {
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

// checkFields reads each field alone, so that an error can name it.
func checkFields(words []string) error {
	if len(words) != len(fields) {
		return fmt.Errorf("it needs 5 fields and has %d: minute, hour, day of the month, month and day of the week, as in \"0 3 * * *\"", len(words))
	}
	for i, word := range words {
		alone := []string{"*", "*", "*", "*", "*"}
		alone[i] = word
		_, err := parser.Parse(strings.Join(alone, " "))
		if err == nil && !slices.ContainsFunc(strings.Split(word, ","), misread) {
			continue
		}
		advice := ""
		if strings.Contains(word, "/") {
			advice = ". A step must be smaller than its range; for other rhythms, use an interval"
		}
		return fmt.Errorf("the %s is %.40q: it takes %s, *, and lists, ranges and steps of these%s", fields[i].name, word, fields[i].values, advice)
	}
	return nil
}

// misread reports whether the library would accept an item of a list although it is a mistake: it
// ignores an empty item, and reads "*-5" as "*".
func misread(item string) bool {
	return item == "" || strings.HasPrefix(item, "*-") || strings.HasPrefix(item, "?-") || strings.HasPrefix(item, "@")
}
