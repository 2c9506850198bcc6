// Package queueform has the fields for the settings and options of queues, subscriptions and topics,
// and reads them. It derives both from the tables of package view. A field has the name of its flag,
// and an empty one means the default.
package queueform

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/internal/view"
)

const (
	durability = "durability"
	overflow   = "overflow"
	target     = "dead-letter-to"
)

// common are the fields that are not folded, in their order.
var common = []string{"max-messages", "ttl", "failure-limit", "lease", "retry", durability, "unique"}

// AddForQueue adds the fields of a new queue.
func AddForQueue(f *form.Form) *form.Form {
	return add(f, &client.QueueInfo{}, func(*view.Setting) bool { return true })
}

// AddForSubscription adds the fields of a new subscription, which has the durability of its topic.
func AddForSubscription(f *form.Form) *form.Form {
	return add(f, &client.QueueInfo{Topic: "any"}, func(s *view.Setting) bool { return s.Subscriptions && s.Flag != durability })
}

// AddForTopic adds the fields of a new topic.
func AddForTopic(f *form.Form) *form.Form {
	for _, s := range view.AllSettings {
		if s.Topics {
			f.Add(settingField(s, &client.QueueInfo{}))
		}
	}
	return f
}

// AddToChange adds the fields of an existing queue or subscription, with its values.
func AddToChange(f *form.Form, q *client.QueueInfo) *form.Form {
	return add(f, q, func(s *view.Setting) bool { return s.Flag != durability && (q.Topic == "" || s.Subscriptions) }).Editing()
}

// add adds the fields for q, which has no name if it is new.
func add(f *form.Form, q *client.QueueInfo, has func(*view.Setting) bool) *form.Form {
	var settings, options []form.Field
	for _, s := range view.AllSettings {
		if has(s) {
			settings = append(settings, settingField(s, q))
		}
	}
	if q.Topic == "" || q.Name != "" {
		options = append(options, form.Field{Name: target, Label: "Dead letters move to", Value: q.DeadLetterTarget,
			Help: "a queue of the same shard; the cluster moves them with your rights"})
	}
	for _, o := range view.AllOptions {
		if q.Topic == "" || o.Subscriptions {
			options = append(options, field(o.Flag, o.Help, o.Format(o.Get(q.Rules)), o.Format(o.Kind.None()), o.Kind == view.SwitchOption))
		}
	}
	all := slices.Concat(settings, options)
	for _, name := range common {
		if i := slices.IndexFunc(all, func(x form.Field) bool { return x.Name == name }); i >= 0 {
			f.Add(all[i])
		}
	}
	isCommon := func(x form.Field) bool { return slices.Contains(common, x.Name) }
	return f.Fold("More settings: limits, retries, order, rates", slices.DeleteFunc(settings, isCommon)...).
		Fold("More options: dead letters, lifetime", slices.DeleteFunc(options, isCommon)...)
}

func settingField(s *view.Setting, q *client.QueueInfo) form.Field {
	_, isSwitch := s.Zero.(bool)
	value := s.Format(s.Get(q.Settings))
	x := field(s.Flag, s.Help, value, s.Default, isSwitch)
	if s.Words != nil {
		x.Kind, x.Value, x.Choices = form.Choice, value, form.Options(s.Words...)
		if !slices.Contains(s.Words, value) { // of a newer cluster
			x.Choices = append(x.Choices, form.Options(value)...)
		}
	}
	if s.Flag == overflow && q.Topic != "" && q.Name == "" {
		x.Value, x.Choices = "", slices.Insert(x.Choices, 0, form.Option{Text: "reject if required, else drop-oldest"})
	}
	return x
}

var capitals = strings.NewReplacer("dlq", "DLQ", "ttl", "TTL", "-", " ")

func field(flag, help, value, byDefault string, isSwitch bool) form.Field {
	label := capitals.Replace(flag)
	x := form.Field{Name: flag, Label: strings.ToUpper(label[:1]) + label[1:], Help: strings.ReplaceAll(help, "--", ""), Placeholder: byDefault}
	if value != byDefault {
		x.Value = value
	}
	if isSwitch {
		x.Kind = form.Switch
	}
	return x
}

// Settings returns the settings that the user has changed. It adds their mistakes to the input.
func Settings(in *form.Input) view.Change {
	c := view.Change{Values: map[*view.Setting]any{}, Flags: true}
	for _, s := range view.AllSettings {
		if in.Changed(s.Flag) {
			in.Checked(s.Flag, func(text string) error {
				v, err := s.Parse(cmp.Or(text, s.Default))
				if err == nil {
					c.Values[s] = v
				}
				return err
			})
		}
	}
	return c
}

// Options returns the options that the user has changed. It adds their mistakes to the input.
func Options(in *form.Input) (given view.GivenOptions) {
	if in.Changed(target) {
		given.AddTarget(form.Parse(in, target, func(name string) (string, error) { return name, client.CheckName(name) }))
	}
	for _, o := range view.AllOptions {
		if in.Changed(o.Flag) {
			in.Checked(o.Flag, func(text string) error {
				v, err := o.Parse(cmp.Or(text, view.Off))
				if err == nil {
					given.Add(o, v)
				}
				return err
			})
		}
	}
	in.Checked("unique", func(string) error { return given.Check() })
	return given
}

// Err adds the error of a view.Change to the input, each line at the field that it begins with. It
// returns all mistakes of the input, or nil.
func Err(in *form.Input, ofChange error) error {
	if ofChange == nil {
		return in.Err()
	}
	for line := range strings.SplitSeq(strings.ReplaceAll(ofChange.Error(), "--", ""), "\n") {
		name, _, _ := strings.Cut(strings.Replace(line, ":", " ", 1), " ")
		_ = in.Wrong(name, "%s", line) // Err returns it
	}
	return in.Err()
}
