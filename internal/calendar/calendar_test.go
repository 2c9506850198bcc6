package calendar

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func at(t require.TestingT, text string) time.Time {
	moment, err := time.Parse(time.RFC3339, text)
	require.NoError(t, err)
	return moment
}

func must(t require.TestingT, cron, zone string, every time.Duration) *Calendar {
	c, err := New(cron, zone, every)
	require.NoError(t, err)
	return c
}

func TestDueTimesOfExpressions(t *testing.T) {
	for _, c := range []struct {
		name, cron, zone, after string
		want                    []string
	}{
		{"names", "0 9 * jan MON-tue", "", "2027-01-25T09:00:00Z", []string{"2027-01-26T09:00:00Z", "2028-01-03T09:00:00Z"}},
		{"7 is Sunday", "0 0 * * 6-7", "", "2027-01-01T00:00:00Z", []string{"2027-01-02T00:00:00Z", "2027-01-03T00:00:00Z", "2027-01-09T00:00:00Z"}},
		{"shorthand", " @Daily ", "Asia/Kolkata", "2027-01-01T00:00:00Z", []string{"2027-01-02T00:00:00+05:30"}},
		{"either day", "0 0 13 * FRI", "", "2027-01-07T00:00:00Z", []string{"2027-01-08T00:00:00Z", "2027-01-13T00:00:00Z"}},
		{"last day", "0 0 L * *", "", "2028-02-01T00:00:00Z", []string{"2028-02-29T00:00:00Z", "2028-03-31T00:00:00Z"}},
		{"eight years to a leap day", "0 0 29 2 *", "", "2096-03-01T00:00:00Z", []string{"2104-02-29T00:00:00Z"}},
		{"the end of a leap year", "0 12 * * *", "Europe/Berlin", "2040-12-30T12:00:00Z", []string{"2040-12-31T12:00:00+01:00", "2041-01-01T12:00:00+01:00"}},
		{"an hour is left out", "30 2 * * *", "Europe/Berlin", "2027-03-27T12:00:00Z", []string{"2027-03-28T03:00:00+02:00", "2027-03-29T02:30:00+02:00"}},
		{"an hour is repeated", "30 2 * * *", "Europe/Berlin", "2027-10-30T12:00:00Z", []string{"2027-10-31T02:30:00+02:00", "2027-11-01T02:30:00+01:00"}},
		{"from the repeated hour", "30 2 * * *", "Europe/Berlin", "2027-10-31T02:10:00+01:00", []string{"2027-11-01T02:30:00+01:00"}},
		{"half an hour is left out", "15 2 * * *", "Australia/Lord_Howe", "2027-10-02T00:00:00Z", []string{"2027-10-03T02:30:00+11:00", "2027-10-04T02:15:00+11:00"}},
		{"half an hour is repeated", "45 1 * * *", "Australia/Lord_Howe", "2027-04-03T00:00:00Z", []string{"2027-04-04T01:45:00+11:00", "2027-04-05T01:45:00+10:30"}},
		{"midnight is left out", "@daily", "America/Sao_Paulo", "2018-11-03T12:00:00Z", []string{"2018-11-04T01:00:00-02:00", "2018-11-05T00:00:00-02:00"}},
		{"midnight is repeated", "@daily", "America/Havana", "2023-11-04T12:00:00Z", []string{"2023-11-05T00:00:00-04:00", "2023-11-06T00:00:00-05:00"}},
		{"a day is left out", "0 12 * * *", "Pacific/Apia", "2011-12-29T13:00:00-10:00", []string{"2011-12-31T00:00:00+14:00", "2011-12-31T12:00:00+14:00"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			calendar, after := must(t, c.cron, c.zone, 0), at(t, c.after)
			var got []string
			for _, due := range calendar.Upcoming(calendar.Next(after, after), len(c.want)) {
				got = append(got, due.Format(time.RFC3339))
			}
			require.Equal(t, c.want, got)
		})
	}
}

func TestMistakesAreNamed(t *testing.T) {
	for _, c := range []struct {
		cron, zone string
		every      time.Duration
		want       string
	}{
		{want: "needs a cron expression or an interval"},
		{cron: "@daily", every: time.Hour, want: "not both"},
		{every: time.Millisecond, want: "must be 1s to"},
		{every: -time.Hour, want: "must be 1s to"},
		{every: time.Second + 1, want: "whole milliseconds"},
		{every: time.Hour, zone: "UTC", want: "an interval has no time zone"},
		{cron: " ", want: "needs 5 fields and has 0"},
		{cron: "0 0 3 * * * * *", want: "needs 5 fields and has 8"},
		{cron: "60 * * * *", want: `the minute is "60": it takes 0-59`},
		{cron: "*/90 * * * *", want: "use an interval"},
		{cron: "*/0 * * * *", want: "the minute"},
		{cron: ", * * * *", want: "the minute"},
		{cron: "0 *-5 * * *", want: "the hour"},
		{cron: "0 0 * * 8", want: "the day of the week"},
		{cron: "0 0 30 2 *", want: "never comes true"},
		{cron: "@reboot", want: "the names are @hourly"},
		{cron: "@every 5m", want: "give an interval"},
		{cron: "CRON_TZ=UTC 0 3 * * *", want: "time zone separately"},
		{cron: "@daily", zone: "Local", want: "differ from node to node"},
		{cron: "@daily", zone: "localtime", want: "unknown time zone"},
		{cron: "@daily", zone: "Europe//Berlin", want: "unknown time zone"},
		{cron: "@daily", zone: "Europe/Bonn", want: `unknown time zone "Europe/Bonn"`},
	} {
		_, err := New(c.cron, c.zone, c.every)
		require.ErrorContains(t, err, c.want, "%+v", c)
	}
}

var changingZones = []string{"Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Santiago", "America/Havana",
	"Asia/Beirut", "Africa/Cairo", "Africa/Casablanca", "Antarctica/Troll", "Pacific/Chatham", "Europe/Dublin"}

// nearChange draws a moment within two days of a change of the clocks.
func nearChange(t *rapid.T, zone *time.Location) time.Time {
	some := time.Date(rapid.IntRange(2024, 2060).Draw(t, "year"), time.Month(rapid.IntRange(1, 12).Draw(t, "month")), 1, 0, 0, 0, 0, zone)
	if change := nextChange(some); !change.IsZero() {
		some = change
	}
	return some.Add(time.Duration(rapid.Int64Range(-48*3600_000, 3*3600_000).Draw(t, "millis")) * time.Millisecond)
}

func TestADailyTimeIsDueOnceEachDay(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		hour, minute := rapid.SampledFrom([]int{0, 1, 2, 3, 12, 23}).Draw(t, "hour"), rapid.IntRange(0, 59).Draw(t, "minute")
		c := must(t, fmt.Sprintf("%d %d * * *", minute, hour), rapid.SampledFrom(changingZones).Draw(t, "zone"), 0)
		start := nearChange(t, c.zone)
		times := c.Upcoming(c.Next(start, start), 5)
		first := reading(times[0])
		for i, due := range times {
			want := time.Date(first.Year(), first.Month(), first.Day()+i, hour, minute, 0, 0, time.UTC)
			require.False(t, reading(due).Before(want), "%v is early", due)
			require.True(t, reading(due.Add(-time.Second)).Before(want), "%v is late", due)
		}
		for probe := times[0]; probe.Before(times[3]); probe = probe.Add(17 * time.Minute) {
			require.Contains(t, times, c.Next(probe, probe), "asked at %v", probe)
		}
	})
}

func TestQuarterHoursKeepTheirRhythm(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := must(t, "*/15 * * * *", rapid.SampledFrom(changingZones).Draw(t, "zone"), 0)
		start := nearChange(t, c.zone)
		for i, due := range c.Upcoming(c.Next(start, start), 250) {
			require.Equal(t, start.Truncate(15*time.Minute).Unix()+int64(i+1)*900, due.Unix())
		}
	})
}

func TestAnIntervalDoesNotDrift(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		every := rapid.Int64Range(1000, MaxInterval.Milliseconds()).Draw(t, "every")
		anchor, now := rapid.Int64Range(0, 1<<46).Draw(t, "anchor"), rapid.Int64Range(0, 1<<46).Draw(t, "now")
		next := must(t, "", "", time.Duration(every)*time.Millisecond).Next(time.UnixMilli(anchor), time.UnixMilli(now)).UnixMilli()
		require.Zero(t, (next-anchor)%every)
		require.True(t, now < next && next <= now+every)
	})
}

func TestDueAgreesWithCountingOneByOne(t *testing.T) {
	calendars := []*Calendar{must(t, "", "", 90*time.Second), must(t, "* * * * *", "Europe/Berlin", 0), must(t, "*/2 1-3 * * *", "Europe/Berlin", 0)}
	rapid.Check(t, func(t *rapid.T) {
		c := rapid.SampledFrom(calendars).Draw(t, "calendar")
		start := nearChange(t, c.zone)
		times := c.Upcoming(c.Next(start, start), 1+rapid.SampledFrom([]int{0, 1, 70, MaxCounted - 1, MaxCounted, MaxCounted + 1, MaxCounted + 500}).Draw(t, "missed"))
		want, wantEarlier := times[len(times)-1], uint64(len(times)-1)
		if c.expression != nil {
			wantEarlier = min(wantEarlier, MaxCounted)
		}
		last, earlier := c.Due(times[0], want.Add(time.Duration(rapid.IntRange(0, 59_999).Draw(t, "late"))*time.Millisecond))
		require.Equal(t, want.UnixMilli(), last.UnixMilli())
		require.Equal(t, wantEarlier, earlier)
	})
}

func TestCenturiesOfMissedTimesAreNotCounted(t *testing.T) {
	last, earlier := must(t, "* * * * *", "Europe/Berlin", 0).Due(at(t, "1971-01-01T00:00:00Z"), at(t, "2999-06-01T10:20:30Z"))
	require.Equal(t, at(t, "2999-06-01T10:20:00Z"), last.UTC())
	require.EqualValues(t, MaxCounted, earlier)
}

func FuzzNew(f *testing.F) {
	for _, cron := range []string{"0 3 * * *", "@weekly", "*/5 22-2 L,15W nov-feb *", "0 0 * 2 MON#5", "* * 29 2 */7", "TZ=", "0 0 31 4 ?"} {
		f.Add(cron, "Europe/Berlin", uint32(1_800_000_000))
	}
	f.Fuzz(func(t *testing.T, cron, zone string, seconds uint32) {
		c, err := New(cron, zone, 0)
		if err != nil {
			require.NotContains(t, err.Error(), "\x1b")
			return
		}
		now := time.Unix(int64(seconds), 0)
		next := c.Next(now, now)
		require.True(t, next.After(now), "%v after %v", next, now)
		require.Equal(t, next, c.Next(now, next.Add(-time.Millisecond)))
	})
}
