package console

import (
	"net/url"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/console/internal/queueform"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
)

// A form with names of queues or exchanges has a field "vhost", which works like the flag --vhost. Actions see
// only native names.

// native returns the native name for a name in a vhost. A name that can only be native stays as it is.
func (c *caller) native(v vhost.Name, name string) string {
	if v == "" || name == queueform.EmptyText || vhost.Of(name) != vhost.Default || vhost.IsHashed(name) {
		return name
	}
	c.originals[v.Map(name)] = vhost.Clean(name)
	return v.Map(name)
}

// typed returns what a user types for a native name in a vhost.
func (c *caller) typed(v vhost.Name, native string) string {
	if name := strings.TrimSpace(shown(c.names.Original(native))); c.native(v, name) == native {
		return name
	}
	return native
}

// readNames replaces the names that a browser has sent in some fields with native names.
func (c *caller) readNames(values url.Values, fields []string) error {
	for _, prefix := range []string{"", form.WasPrefix} {
		if values.Get(prefix+"vhost") == "" {
			continue
		}
		v, err := vhost.Parse(values.Get(prefix + "vhost"))
		if err != nil {
			return inputf("%v", err)
		}
		for _, field := range fields {
			if name := strings.TrimSpace(values.Get(prefix + field)); name != "" {
				values.Set(prefix+field, c.native(v, name))
			}
		}
	}
	return nil
}

// showNames is the reverse of readNames. It adds the field "vhost" if the user has vhosts.
func (t *task) showNames(f *form.Form, fields []string) {
	named := f.Named(fields...)
	v := t.vhostOf(named)
	if named == nil || (v == "" && onlyDefault(t.by.vhosts())) {
		return
	}
	for _, x := range named {
		x.Value, x.Was = t.by.typed(v, x.Value), t.by.typed(v, x.Was)
		for i, native := range x.Listed {
			x.Listed[i] = t.by.typed(v, native)
		}
	}
	choice := form.Field{Name: "vhost", Label: "In vhost", Kind: form.Choice, Value: string(v), Was: string(v),
		Help: "of the queues and exchanges that you name here", Choices: []form.Option{{Text: "none: native names"}}}
	for _, other := range withVhost(withVhost(t.by.vhosts(), vhost.Default), v) {
		if other != "" {
			choice.Choices = append(choice.Choices, form.Option{Value: string(other), Text: words.Name(string(other))})
		}
	}
	f.AddAfter(named[0].Name, choice)
}

// vhostOf returns the vhost in which a form shows its fields, or "" if only native names can express them all.
func (t *task) vhostOf(fields []*form.Field) vhost.Name {
	var names []string
	for _, x := range fields {
		names = append(names, x.Value, x.Was)
	}
	v := vhost.Name(t.Exact("vhost"))
	for _, native := range append(names, t.on.Get("queue"), t.on.Get("source")) {
		if v == "" && t.by.names.Label(native) != native {
			v = vhost.Of(native)
		}
	}
	if listed := vhost.Name(t.back.Query().Get("vhost")); v == "" && slices.Contains(t.by.vhosts(), listed) {
		v = listed
	}
	if v == "" && t.by.renamedInDefault() {
		v = vhost.Default
	}
	if slices.ContainsFunc(names, func(native string) bool { return t.by.native(v, t.by.typed(v, native)) != native }) {
		return ""
	}
	return v
}

// renamedInDefault reports whether a queue of the vhost / has an AMQP name, such as orders.dlq, that is not its
// native name.
func (c *caller) renamedInDefault() bool {
	s := c.sampler.last()
	return s != nil && slices.ContainsFunc(s.queues, func(q status.Queue) bool {
		return vhost.IsHashed(q.Name) && vhost.Of(q.Name) == vhost.Default
	})
}

// nameLabels returns the labels with which a new queue or exchange keeps the name that the user has typed.
func (t *task) nameLabels(native string) map[string]string {
	if name := t.by.originals[native]; name != "" && vhost.IsHashed(native) {
		return map[string]string{vhost.NameLabel: name}
	}
	return nil
}
