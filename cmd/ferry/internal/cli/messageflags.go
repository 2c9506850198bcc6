package cli

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
	"github.com/ferrymq/ferrymq/transport/api"
)

// messageFlags are the headers and attributes of a message.
type messageFlags struct {
	flags      *pflag.FlagSet
	header     []string
	attributes []*attribute.Attribute
}

func addMessage(c *cobra.Command, attributes []*attribute.Attribute) *messageFlags {
	m := &messageFlags{flags: c.Flags(), attributes: attributes}
	m.flags.StringArrayVar(&m.header, "header", nil, "header as name=value; may be repeated")
	for _, a := range attributes {
		switch a.Kind {
		case attribute.Priority:
			m.flags.Int(a.Flag, api.DefaultPriority, a.Help)
		case attribute.Duration:
			m.flags.Duration(a.Flag, 0, a.Help)
		default:
			m.flags.String(a.Flag, "", a.Help)
		}
	}
	return m
}

// given reports whether any of the flags is set.
func (m *messageFlags) given() bool {
	return m.flags.Changed("header") || slices.ContainsFunc(m.attributes, func(a *attribute.Attribute) bool { return m.flags.Changed(a.Flag) })
}

// message returns the message without its body.
func (m *messageFlags) message() (out client.Message, err error) {
	err = m.applyTo(&out)
	return out, err
}

// applyTo changes a message by the flags that were given.
func (m *messageFlags) applyTo(out *client.Message) (err error) {
	if m.flags.Changed("deliver-at") && m.flags.Changed("delay") {
		return usagef("--delay and --deliver-at exclude each other")
	}
	var all []error
	for _, a := range m.attributes {
		if f := m.flags.Lookup(a.Flag); f.Changed {
			all = append(all, bad(a.Flag, faultOf(a.Set(out, f.Value.String()))))
		}
	}
	if m.flags.Changed("header") {
		out.Header, err = parseHeaders(m.header)
	}
	return mistakes(append(all, err)...)
}

// parseHeaders reads texts like name=value. The value may be empty.
func parseHeaders(texts []string) (client.Header, error) {
	if len(texts) == 0 {
		return nil, nil
	}
	h, size := client.Header{}, 0
	for _, text := range texts {
		name, value, ok := strings.Cut(text, "=")
		if !ok || name == "" {
			return nil, usagef("--header: %q is no name=value", text)
		}
		if fault := textFault(name); fault != "" {
			return nil, usagef("--header: name: %s", fault)
		}
		if !utf8.ValidString(value) {
			return nil, usagef("--header: %q is not UTF-8", text)
		}
		h.Add(name, value)
		size += len(name) + len(value)
	}
	return h, mistakes(bad("header", tooMany(len(texts), client.MaxHeaders)),
		bad("header", atMost(size, client.MaxHeaderBytes)))
}
