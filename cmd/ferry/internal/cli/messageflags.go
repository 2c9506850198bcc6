package cli

import (
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
)

// messageFlags are the attributes of a message.
type messageFlags struct {
	flags         *pflag.FlagSet
	header        []string
	contentType   string
	correlationID string
	priority      int
	group, tenant string
	ttl, delay    time.Duration
	deliverAt     string
	dedupID       string
	subject       string
	replyTo       string
}

func addMessage(c *cobra.Command) *messageFlags {
	m := addTimelessMessage(c)
	m.flags.StringVar(&m.deliverAt, "deliver-at", "", "earliest time of delivery, like 2027-01-31T08:00:00Z")
	return m
}

// addTimelessMessage adds the flags that also fit a recurring message.
func addTimelessMessage(c *cobra.Command) *messageFlags {
	m := &messageFlags{flags: c.Flags()}
	f := m.flags
	f.StringArrayVar(&m.header, "header", nil, "header as name=value; may be repeated")
	f.StringVar(&m.contentType, "content-type", "", "content type")
	f.StringVar(&m.correlationID, "correlation-id", "", "correlation id")
	f.IntVar(&m.priority, "priority", 4, "0 to 31; the highest is delivered first")
	f.StringVar(&m.group, "group", "", "message group: its messages are delivered in order")
	f.StringVar(&m.tenant, "tenant", "", "tenant: in a fair queue tenants take turns")
	f.DurationVar(&m.ttl, "ttl", 0, "time until the message expires; 0: the queue's setting")
	f.DurationVar(&m.delay, "delay", 0, "time until the message can be delivered")
	f.StringVar(&m.dedupID, "dedup-id", "", "deduplication ID: a later message with the same ID is a duplicate")
	f.StringVar(&m.subject, "subject", "", "subject that subscriptions of a topic filter by, like order.created")
	return m
}

// addReplyTo adds --reply-to, for messages whose sender does not wait for a reply.
func (m *messageFlags) addReplyTo(c *cobra.Command) {
	c.Flags().StringVar(&m.replyTo, "reply-to", "", "queue for replies")
}

// message returns the message without its body.
func (m *messageFlags) message() (client.Message, error) {
	out := client.Message{
		ContentType: m.contentType, CorrelationID: m.correlationID, GroupKey: m.group, Tenant: m.tenant,
		TTL: m.ttl, Delay: m.delay, DedupID: m.dedupID, Subject: m.subject, ReplyTo: m.replyTo,
	}
	if m.flags.Changed("priority") {
		out.Priority = client.Priority(uint8(m.priority))
	}
	if err := m.check(); err != nil {
		return out, err
	}
	if m.flags.Changed("deliver-at") && m.flags.Changed("delay") {
		return out, usagef("--delay and --deliver-at exclude each other")
	}
	if m.flags.Changed("deliver-at") {
		var err error
		if out.DeliverAt, err = parseTime("deliver-at", m.deliverAt); err != nil {
			return out, err
		}
	}
	var err error
	out.Header, err = parseHeaders(m.header)
	return out, err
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

// check checks the value of each flag.
func (m *messageFlags) check() error {
	subject := ""
	if m.subject != "" {
		subject = detailOf(client.CheckSubject(m.subject))
	}
	return mistakes(
		within("priority", m.priority, 0, client.MaxPriority),
		within("ttl", m.ttl, 0, client.MaxTTL),
		within("delay", m.delay, 0, client.MaxDelay),
		text("content-type", m.contentType), text("correlation-id", m.correlationID),
		text("group", m.group), text("tenant", m.tenant), text("dedup-id", m.dedupID),
		quoted("subject", m.subject, subject), name(m.flags, "reply-to"))
}

// parseTime parses the value of a flag.
func parseTime(flag, text string) (time.Time, error) {
	t, err := time.Parse(time.RFC3339Nano, text)
	switch {
	case err != nil:
		return t, usagef("--%s: %q is no time like 2027-01-31T08:00:00Z", flag, text)
	case t.UnixMilli() <= 0:
		return t, usagef("--%s: %q is before 1970", flag, text)
	}
	return t, nil
}
