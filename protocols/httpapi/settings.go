package httpapi

import (
	"errors"
	"math"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/protocols/door"
)

// The bodies that create and change queues, topics and subscriptions.
var (
	queueFields = settingFields() // in the order of settings.All

	filter     = checked(text("filter"), client.CheckFilter)
	isRequired = boolean("required")

	topicFields        = fieldsFor(settingtable.Topics)
	subscriptionFields = append(fieldsFor(settingtable.NewSubscriptions), filter, isRequired)
)

func fieldsFor(scope settingtable.Scope) (all fields) {
	for _, s := range settings.For(scope) {
		all = append(all, queueFields[slices.Index(settings.All, s)])
	}
	return all
}

func checkNameOrNone(name string) error {
	if name == "" {
		return nil
	}
	return client.CheckName(name)
}

// settingFields returns a field for each setting. Its bounds are those of the type; the setting has narrower ones.
func settingFields() (all fields) {
	for _, s := range settings.All {
		f := text(s.Field)
		switch s.Kind {
		case settingtable.Number, settingtable.Count, settingtable.Size:
			f = number(s.Field, min(0, lowest(s)), math.MaxInt64)
		case settingtable.Duration:
			f = millis(s.Field, math.MaxInt64)
		case settingtable.Switch:
			f = boolean(s.Field)
		}
		f.check = func(v any) error { return s.Check(s.FromJSON(v)) }
		if s.Kind == settingtable.Name {
			f = checked(f, checkNameOrNone)
		}
		if s == settings.DispatchRate {
			f.orText = checked(text(s.Field), func(rate string) error {
				_, err := s.Parse(rate)
				return err
			})
		}
		all = append(all, f)
	}
	return all
}

// lowest returns the lowest number that a setting accepts.
func lowest(s *settings.Setting) int64 {
	switch {
	case s.None != "":
		return -1
	case s.Check(s.FromJSON(int64(0))) == nil:
		return 0
	}
	return s.Min
}

// schemaOf returns the OpenAPI schema of a setting in a request.
func schemaOf(s *settings.Setting) map[string]any {
	schema := map[string]any{"type": "string", "description": s.FieldHelp()}
	switch s.Kind {
	case settingtable.Switch:
		schema["type"] = "boolean"
	case settingtable.Name, settingtable.Text:
		schema["maxLength"] = client.MaxTextBytes
	case settingtable.Word:
		var words []any
		for _, word := range s.Words {
			words = append(words, word)
		}
		schema["enum"] = words
	default:
		schema["type"], schema["minimum"] = "integer", int(lowest(s))
		if s.Max == 0 || s.Max > math.MaxInt32 {
			schema["format"] = "int64"
		}
		if s.Max != 0 && s.Max != math.MaxInt64 {
			schema["maximum"] = int(s.Max)
		}
	}
	return schema
}

// describeSettings adds the settings to the schemas of the OpenAPI description.
func describeSettings(d map[string]any) {
	properties := func(schema string) map[string]any {
		at := d
		for _, name := range []string{"components", "schemas", schema, "properties"} {
			at = at[name].(map[string]any)
		}
		return at
	}
	for name, scope := range map[string]settingtable.Scope{
		"QueueSettings": settingtable.Queues, "TopicSettings": settingtable.Topics, "SubscriptionSettings": settingtable.NewSubscriptions,
	} {
		for _, s := range settings.For(scope) {
			properties(name)[s.Field] = schemaOf(s)
		}
	}
	properties("Queue")["dispatch_quota"] = map[string]any{"type": "string",
		"description": "a dispatch rate per minute or hour, such as 12/m; dispatch_rate has it per second, rounded up"}
	for _, s := range settings.All { // an answer has no bounds, because a dead-letter queue has zeros
		if shown := properties("Queue"); shown[s.Field] == nil {
			schema := map[string]any{"type": schemaOf(s)["type"]}
			shown[s.Field] = schema
			if schema["type"] == "integer" {
				schema["format"] = "int64"
			}
		}
	}
}

// change returns the settings that a request has given.
func (v values) change() settings.Change {
	c := settings.Change{Values: map[*settings.Setting]any{}}
	for i, s := range settings.All {
		if f := queueFields[i]; v.has(f) {
			c.Values[s] = s.FromJSON(v[f])
		}
	}
	if rate, isText := c.Values[settings.DispatchRate].(string); isText {
		c.Values[settings.DispatchRate], _ = settings.DispatchRate.Parse(rate) // its field has checked it
	} else {
		c.KeepsQuota = true
	}
	return c
}

// misfit makes the error of settings that do not fit together "invalid", and returns others as they are.
func misfit(err error) error {
	if _, is := errors.AsType[settings.Misfit](err); is {
		return door.Invalid("%v", err)
	}
	return err
}
