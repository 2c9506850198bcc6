package console

import (
	"context"
	"errors"
	"net/url"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/console/internal/messageform"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/calendar"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
)

func maySchedule(c *caller, on url.Values) bool {
	return c.may(access.Manage, on.Get("target")) && c.may(access.Publish, on.Get("target"))
}

func cronCommand(verb string) func(url.Values) *remedy.Command {
	return func(on url.Values) *remedy.Command {
		return remedy.Ferry("cron "+verb, on.Get("schedule")).Flag("--to", on.Get("target"))
	}
}

func newScheduleCommand(url.Values) *remedy.Command {
	return remedy.Ferry("cron add", "NAME", "MESSAGE").Flag("--at", "0 3 * * *").Flag("--to", "QUEUE")
}

// scheduleOffers returns the buttons in the row of a schedule.
func scheduleOffers(c *caller, s *client.ScheduleInfo) []offer {
	toggle := "schedule-pause"
	if s.Paused || s.Stopped {
		toggle = "schedule-resume"
	}
	return c.offers(url.Values{"target": {s.Target}, "schedule": {s.Name}}, "schedule-run", toggle, "schedule-change", "schedule-delete")
}

func (t *task) schedule() (client.ScheduleInfo, error) {
	return t.conn.Schedules().Get(t.ctx, t.Text("target"), t.Text("schedule"))
}

// lostSchedules returns a text for the schedules that end with a queue or topic, if it has any.
func (t *task) lostSchedules(target string) []string {
	if n := countSchedules(t.ctx, t.by, target); n > 0 {
		return []string{plural(n, "schedule")}
	}
	return nil
}

func addTiming(f *form.Form, s *client.Schedule) *form.Form {
	every := form.Field{Name: "every", Label: "Or every", Placeholder: "5m", Help: "an interval of at least 1s, in place of an expression"}
	if s.Every > 0 {
		every.Value = duration.Format(s.Every)
	}
	return f.Add(
		form.Field{Name: "at", Label: "At", Value: s.Cron, Placeholder: "0 3 * * *", Help: "a cron expression: minute, hour, day, month, weekday"},
		form.Field{Name: "zone", Label: "Time zone", Value: s.Zone, Placeholder: "UTC", Help: "of the expression, like Europe/Berlin"}, every)
}

// changed returns s with the fields that the user has changed.
func (t *task) changed(s client.Schedule) (client.Schedule, error) {
	if t.Changed("at") {
		s.Cron = t.Text("at")
	}
	if t.Changed("zone") {
		s.Zone = t.Text("zone")
	}
	if t.Changed("every") {
		s.Every = form.Parse(t.Input, "every", duration.Parse)
	}
	if _, err := calendar.New(s.Cron, s.Zone, s.Every); err != nil {
		field := "at"
		if t.Text("every") != "" {
			field = "every"
		} else if _, errInUTC := calendar.New(s.Cron, "", 0); errInUTC == nil {
			field = "zone"
		}
		t.Checked(field, func(string) error { return err })
	}
	s.Message = messageform.Read(t.Input, s.Message)
	return s, t.Err()
}

func askNewSchedule(t *task) (*form.Form, error) {
	f := &form.Form{Title: "New schedule", Text: "The cluster publishes this message at each due time, with your rights.", Submit: "Add"}
	f.Add(nameField("schedule", "Name", "nightly"), nameField("target", "To the queue or topic", "reports"))
	return messageform.Add(addTiming(f, &client.Schedule{}), &client.Message{}, messageform.Options{Subject: true}).Suggest(t.Input), nil
}

func addSchedule(t *task) (outcome, error) {
	s, err := t.changed(client.Schedule{Name: t.name("schedule"), Target: t.name("target")})
	if err != nil {
		return outcome{}, err
	}
	found, err := t.conn.Schedules().Create(t.ctx, s)
	switch {
	case errors.Is(err, client.ErrNotFound):
		return outcome{}, t.Wrong("target", "there is no queue or topic with this name")
	case errors.Is(err, client.ErrConflict), found == client.Existed:
		return outcome{}, t.Wrong("schedule", "the target has a schedule with this name already")
	}
	return done("The schedule " + words.Quote(s.Name) + " is added."), err
}

func (t *task) scheduleForm(s *client.ScheduleInfo) *form.Form {
	f := &form.Form{Title: "Schedule " + words.Quote(s.Name) + " of " + t.by.title(s.Target), Submit: "Save",
		Text: "Only the fields that you change are saved. The schedule then runs with your rights."}
	o := messageform.Options{Subject: s.ToTopic, HideContent: t.by.console.o.HideBodies}
	return messageform.Add(addTiming(f, &s.Schedule), &s.Message, o).Editing()
}

func askSchedule(t *task) (*form.Form, error) {
	s, err := t.schedule()
	return t.scheduleForm(&s), err
}

func changeSchedule(t *task) (outcome, error) {
	old, err := t.schedule()
	if err != nil {
		return outcome{}, err
	}
	if old.Hidden { // saving it would erase its message
		return outcome{}, errNoRight
	}
	t.CompareWith(t.scheduleForm(&old))
	s, err := t.changed(old.Schedule)
	if err == nil {
		_, err = t.conn.Schedules().Set(t.ctx, s)
	}
	return done("The schedule " + words.Quote(s.Name) + " is saved."), err
}

func runSchedule(t *task) (outcome, error) {
	s, err := t.schedule()
	if err != nil {
		return outcome{}, err
	}
	r, err := t.conn.Schedules().Run(t.ctx, s.Target, s.Name)
	return published(t.by, r, s.Target, !s.ToTopic), err
}

func switchSchedule(result string, do func(client.Schedules, context.Context, string, string) error) func(*task) (outcome, error) {
	return func(t *task) (outcome, error) {
		name := t.Text("schedule")
		return done("The schedule " + words.Quote(name) + " " + result), do(t.conn.Schedules(), t.ctx, t.Text("target"), name)
	}
}

func askDeleteSchedule(t *task) (*form.Form, error) {
	s, err := t.schedule()
	return &form.Form{Title: "Delete the schedule " + words.Quote(s.Name) + " permanently?", Text: "The messages that it has published to " + t.by.title(s.Target) + " stay.",
		Loss: "This permanently deletes the schedule and its message."}, err
}
