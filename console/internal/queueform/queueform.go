// Package queueform has the fields for the settings of queues, subscriptions and topics,
// and reads them. It derives both from the table of package settings. A field has the name of its flag,
// and an empty one means the default.
package queueform

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/settingtable"
)

// EmptyText stands for the default exchange and the empty key, because an empty field means none.
const EmptyText = `""`

// AddForQueue adds the fields of a new queue.
func AddForQueue(f *form.Form) *form.Form { return add(f, &client.QueueInfo{}, settingtable.Queues) }

// AddForSubscription adds the fields of a new subscription, which has the durability of its topic.
func AddForSubscription(f *form.Form) *form.Form {
	return add(f, &client.QueueInfo{Topic: "any"}, settingtable.NewSubscriptions)
}

// AddForTopic adds the fields of a new topic.
func AddForTopic(f *form.Form) *form.Form {
	for _, s := range settings.For(settingtable.Topics) {
		f.Add(field(s, &client.QueueInfo{}))
	}
	return f
}

// AddToChange adds the fields of an existing queue or subscription, with its values.
func AddToChange(f *form.Form, q *client.QueueInfo) *form.Form {
	if q.Topic != "" {
		return add(f, q, settingtable.Subscriptions).Editing()
	}
	return add(f, q, settingtable.Queues).Editing()
}

// add adds the fields for q, which has no name if it is new. All but the common ones are folded.
func add(f *form.Form, q *client.QueueInfo, scope settingtable.Scope) *form.Form {
	for _, group := range settingtable.Groups {
		for _, s := range settings.For(scope) {
			switch {
			case s.Group != group, s == settings.Durability && (q.Name != "" || q.Topic != ""):
			case group == settingtable.Common:
				f.Add(field(s, q))
			default:
				f.Fold(string(group), field(s, q))
			}
		}
	}
	return f
}

var capitals = strings.NewReplacer("dlq", "DLQ", "ttl", "TTL", "-", " ")

func field(s *settings.Setting, q *client.QueueInfo) form.Field {
	label, v := capitals.Replace(s.Flag), s.Get(settings.Of(q))
	x := form.Field{Name: s.Flag, Label: strings.ToUpper(label[:1]) + label[1:], Help: strings.ReplaceAll(s.Help, "--", ""), Placeholder: s.Default}
	if v != s.DefaultValue() {
		x.Value = cmp.Or(s.Format(v), EmptyText)
	}
	switch s.Kind {
	case settingtable.Switch:
		x.Kind = form.Switch
	case settingtable.Word:
		x.Kind, x.Value, x.Choices = form.Choice, s.Format(v), form.Options(s.Words...)
		if !slices.Contains(s.Words, x.Value) { // of a newer cluster
			x.Choices = append(x.Choices, form.Options(x.Value)...)
		}
	}
	if text := mixedOverflow(q); s == settings.Overflow && text != "" {
		x.Value, x.Choices = "", slices.Insert(x.Choices, 0, form.Option{Text: text})
	}
	return x
}

// mixedOverflow returns what a full queue does if no single policy says it, or else "".
func mixedOverflow(q *client.QueueInfo) string {
	if q.Topic != "" && q.Name == "" {
		return "reject if required, else drop-oldest"
	}
	if ready, differs := settings.ReadyOverflow(q); differs {
		return fmt.Sprintf("%v at max ready, else %v", ready, q.Settings.Overflow)
	}
	return ""
}

// Settings returns the settings that the user has changed. It adds their mistakes to the input.
func Settings(in *form.Input) settings.Change {
	c := settings.Change{Values: map[*settings.Setting]any{}, Flags: true}
	exchange, key := settings.Exchange, settings.Key
	routes := in.Text(exchange.Flag) != "" && (in.Changed(exchange.Flag) || in.Changed(key.Flag)) // the two change together
	for _, s := range settings.All {
		if !in.Changed(s.Flag) && (!routes || (s != exchange && s != key) || in.Text(s.Flag) == "") {
			continue
		}
		in.Checked(s.Flag, func(text string) error {
			v, err := parse(s, text)
			if err == nil {
				c.Values[s] = v
			}
			return err
		})
	}
	return c
}

func parse(s *settings.Setting, text string) (any, error) {
	switch {
	case text == "":
		return s.DefaultValue(), nil
	case text == EmptyText && s.IsText():
		return "", nil
	case s.Kind == settingtable.Name:
		return text, client.CheckName(text)
	}
	return s.Parse(text)
}

// Err adds a settings.Misfit to the input, each line at the field that it begins with. It returns all
// mistakes of the input, or else any other error of the change.
func Err(in *form.Input, ofChange error) error {
	if _, misfit := errors.AsType[settings.Misfit](ofChange); !misfit {
		return cmp.Or(in.Err(), ofChange)
	}
	for line := range strings.SplitSeq(strings.ReplaceAll(ofChange.Error(), "--", ""), "\n") {
		name, _, _ := strings.Cut(strings.Replace(line, ":", " ", 1), " ")
		_ = in.Wrong(name, "%s", line) // Err returns it
	}
	return in.Err()
}
