package cli

import (
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/calendar"
)

// scheduleFlags are the times and the message of a schedule.
type scheduleFlags struct {
	input
	at, zone string
	every    time.Duration
	message  *messageFlags
}

func addScheduleFlags(c *cobra.Command) *scheduleFlags {
	s := &scheduleFlags{message: addTimelessMessage(c)}
	s.input.add(c)
	s.flags.StringVar(&s.at, "at", "", "cron expression (minute hour day month weekday), like '0 3 * * *' or @daily")
	s.flags.StringVar(&s.zone, "zone", "", "time zone of --at, like Europe/Berlin; a new schedule has UTC without it")
	s.flags.DurationVar(&s.every, "every", 0, "interval, like 5m; at least 1s")
	return s
}

// scheduledAttributes has the flags for the message of a schedule, each with a function that copies its value.
var scheduledAttributes = map[string]func(to, from *client.Message){
	"header":         func(to, from *client.Message) { to.Header = from.Header },
	"content-type":   func(to, from *client.Message) { to.ContentType = from.ContentType },
	"correlation-id": func(to, from *client.Message) { to.CorrelationID = from.CorrelationID },
	"priority":       func(to, from *client.Message) { to.Priority = from.Priority },
	"group":          func(to, from *client.Message) { to.GroupKey = from.GroupKey },
	"tenant":         func(to, from *client.Message) { to.Tenant = from.Tenant },
	"ttl":            func(to, from *client.Message) { to.TTL = from.TTL },
	"delay":          func(to, from *client.Message) { to.Delay = from.Delay },
	"dedup-id":       func(to, from *client.Message) { to.DedupID = from.DedupID },
	"subject":        func(to, from *client.Message) { to.Subject = from.Subject },
}

// given reports whether a flag changes the times or an attribute of the message.
func (f *scheduleFlags) given() bool {
	for flag := range scheduledAttributes {
		if f.flags.Changed(flag) {
			return true
		}
	}
	return slices.ContainsFunc([]string{"at", "zone", "every"}, f.flags.Changed)
}

// applyTo changes a schedule by the flags that were given, except for its body.
func (f *scheduleFlags) applyTo(s *client.Schedule) error {
	m, err := f.message.message()
	for flag, copyValue := range scheduledAttributes {
		if f.flags.Changed(flag) {
			copyValue(&s.Message, &m)
		}
	}
	return mistakes(f.applyTimes(s), err)
}

func (f *scheduleFlags) applyTimes(s *client.Schedule) (err error) {
	changed := f.flags.Changed
	if err := empty(f.flags, "at", "zone"); err != nil {
		return err
	}
	switch {
	case changed("at") && changed("every"):
		return usagef("--at and --every exclude each other")
	case changed("at"):
		s.Cron, s.Every = f.at, 0
		_, err = calendar.New(f.at, "", 0)
		err = bad("at", faultOf(err))
	case changed("every"):
		s.Cron, s.Zone, s.Every = "", "", f.every
		err = within("every", f.every, calendar.MinInterval, calendar.MaxInterval)
	}
	if err != nil || !changed("zone") {
		return err
	}
	if s.Zone = f.zone; s.Cron == "" {
		return usagef("--zone needs --at: an interval has no time zone")
	}
	_, err = calendar.Zone(f.zone)
	return bad("zone", faultOf(err))
}
