package httpapi

import (
	"math"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/door"
	"github.com/ferrymq/ferrymq/internal/view"
)

// The bodies that create and change queues, topics and subscriptions.
var (
	settingFields = fieldsOf(view.AllSettings) // in the same order
	optionFields  = fieldsOfOptions()          // in the order of view.AllOptions

	deadLetterTarget = checked(text("dead_letter_target"), checkNameOrNone)
	filter           = checked(text("filter"), client.CheckFilter)
	isRequired       = boolean("required")

	queueFields = slices.Concat(settingFields, optionFields, fields{deadLetterTarget})
	topicFields = where(settingFields, view.AllSettings, func(s *view.Setting) bool { return s.Topics })

	subscriptionFields = slices.Concat(where(settingFields, view.AllSettings, func(s *view.Setting) bool { return s.Subscriptions }),
		where(optionFields, view.AllOptions, func(o *view.Option) bool { return o.Subscriptions }), fields{filter, isRequired})
)

// where returns the fields whose rows of the table keep accepts.
func where[Row any](all fields, table []Row, keep func(Row) bool) (kept fields) {
	for i, row := range table {
		if keep(row) {
			kept = append(kept, all[i])
		}
	}
	return kept
}

func checkNameOrNone(name string) error {
	if name == "" {
		return nil
	}
	return client.CheckName(name)
}

// fieldsOf returns a field for each setting. Its bounds are those of the type; the setting has narrower ones.
func fieldsOf(settings []*view.Setting) (all fields) {
	for _, s := range settings {
		f := text(s.Field)
		switch s.Zero.(type) {
		case uint64:
			f = number(s.Field, 0, math.MaxInt64)
		case int:
			f = number(s.Field, -1, math.MaxInt)
		case time.Duration:
			f = millis(s.Field, math.MaxInt64)
		case bool:
			f = boolean(s.Field)
		}
		f.check = func(v any) error { return s.Check(valueOf(s, v)) }
		all = append(all, f)
	}
	return all
}

// valueOf converts the value of a field to the type of its setting.
func valueOf(s *view.Setting, v any) any {
	switch s.Zero.(type) {
	case uint64:
		return uint64(v.(int64))
	case int:
		return int(v.(int64))
	case time.Duration:
		return time.Duration(v.(int64)) * time.Millisecond
	}
	return v
}

// change returns the settings that a request has given.
func (v values) change() view.Change {
	c := view.Change{Values: map[*view.Setting]any{}}
	for i, s := range view.AllSettings {
		if f := settingFields[i]; v.has(f) {
			c.Values[s] = valueOf(s, v[f])
		}
	}
	return c
}

func fieldsOfOptions() (all fields) {
	for _, o := range view.AllOptions {
		f := number(o.Field, o.Kind.None(), o.Max)
		if o.Kind == view.SwitchOption {
			f = boolean(o.Field)
		}
		all = append(all, f)
	}
	return all
}

// options returns the options that a request has given.
func (v values) options() (given view.GivenOptions, _ error) {
	if v.has(deadLetterTarget) {
		given.AddTarget(v.text(deadLetterTarget))
	}
	for i, o := range view.AllOptions {
		switch value := v[optionFields[i]].(type) {
		case int64:
			given.Add(o, value)
		case bool:
			if value {
				given.Add(o, 1)
			} else {
				given.Add(o, 0)
			}
		}
	}
	return given, given.Check()
}

// misfit returns the error of settings that do not fit together.
func misfit(err error) error { return door.Invalid("%v", err) }
