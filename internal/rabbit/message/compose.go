// Package message translates between RabbitMQ's form of a message and the native one, for AMQP and the
// management API. compose.go has the way in, and content.go the way out. It sends nothing.
package message

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/celery"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

const (
	// maxExpiration is RabbitMQ's limit of ten years, in milliseconds.
	maxExpiration = 315_360_000_000

	// rulesLife is how long a channel uses the rights that it has read. Celery gives every task a reply-to.
	rulesLife = 100 * time.Millisecond

	// meaningful are the properties beside the headers that the door has to read.
	meaningful = table.HasPriority | table.HasReplyTo | table.HasExpiration | table.HasUserID
)

// DirectReplyTo stands for the reply queue of a channel, in basic.consume and in the property reply-to. It
// also begins the names of such queues.
const DirectReplyTo = vhost.DirectReplyTo

// The headers that give a message its native attributes.
const (
	// DedupHeader is that of RabbitMQ's plugin rabbitmq-message-deduplication.
	DedupHeader  = record.DedupHeaderAMQP
	GroupHeader  = record.GroupHeader
	TenantHeader = record.TenantHeader
)

// Sender is the client that publishes.
type Sender struct {
	Vhost       vhost.Name
	User, Login string
	Rules       func() *access.Rules
	ReplyQueue  func() string // of its consumer of direct replies, or ""
	HasPieces   bool          // its messages come from package sections; others lose record.PiecesHeader
}

// Composer turns publishes into routes. It reuses one route, so most publishes allocate nothing.
type Composer struct {
	Sender

	route                  client.Route
	envelope               client.Envelope
	queues                 []string
	priority               uint8
	exchange, queue, reply lastName

	rules   *access.Rules
	rulesAt time.Time
}

// lastName remembers the native form of a name, because a channel usually repeats it.
type lastName struct{ original, native string }

func (n *lastName) of(v vhost.Name, original string) string {
	if original != n.original {
		*n = lastName{original, v.Map(original)}
	}
	return n.native
}

// Compose returns the route of a publish with well-formed properties. It is valid until the next call, and
// shares the memory of the arguments. An error is the sender's mistake.
func (c *Composer) Compose(exchange, key string, properties, body []byte) (*client.Route, error) {
	c.envelope = client.Envelope{Exchange: exchange, Keys: append(c.envelope.Keys[:0], key), Properties: properties}
	c.route = client.Route{
		Exchange: c.exchange.of(c.Vhost, exchange), DelayIfDelayed: true,
		Message: client.Message{Body: body, Envelope: &c.envelope},
	}
	strip, err := c.readHeaders(table.HeadersOf(properties))
	if err == nil && (strip || binary.BigEndian.Uint16(properties)&meaningful != 0) {
		err = c.readProperties(strip)
	}
	if err != nil {
		return nil, err
	}
	c.route.Keys = c.envelope.Keys
	if c.route.Exchange == "" {
		c.queues = c.queues[:0]
		for _, key := range c.envelope.Keys {
			c.queues = append(c.queues, c.queue.of(c.Vhost, key))
		}
		c.route.Keys = c.queues
	}
	return &c.route, nil
}

// Forget lets go of the last message, which an idle channel would keep in memory.
func (c *Composer) Forget() { c.route.Message.Body, c.envelope.Properties = nil, nil }

// readHeaders takes the further keys, the delay, the deduplication ID, the group and the tenant from the headers.
// strip reports whether they have one that is not stored, such as BCC or the failures of an earlier delivery.
func (c *Composer) readHeaders(headers table.Table) (strip bool, err error) {
	var copies, blindCopies table.Value
	for name, value := range headers.All() {
		switch string(name) {
		case "CC":
			copies = value
		case "BCC":
			blindCopies, strip = value, true
		case failuresHeader:
			strip = true
		case record.PiecesHeader:
			strip = strip || !c.HasPieces
		case "x-delay":
			c.route.Message.Delay = delayOf(value)
		case DedupHeader:
			// Programs for RabbitMQ's plugin may send any type. If Celery's retry were dropped as a duplicate, the
			// worker's ack would lose the task.
			if isID(value) && !celery.IsRetry(headers) {
				c.route.Message.DedupID, err = idOf(DedupHeader, value)
			}
		case GroupHeader:
			c.route.Message.GroupKey, err = idOf(GroupHeader, value)
		case TenantHeader:
			c.route.Message.Tenant, err = idOf(TenantHeader, value)
		}
		if err != nil {
			return false, err
		}
	}
	if err := c.addKeys("CC", copies); err != nil {
		return false, err
	}
	return strip, c.addKeys("BCC", blindCopies)
}

// addKeys adds the texts of an array to the keys. Like RabbitMQ, it ignores items of other types. It also skips
// a text that is too long for the key of a binding or the name of a queue.
func (c *Composer) addKeys(header string, value table.Value) error {
	if value.Type == 0 {
		return nil
	}
	if value.Type != table.TypeArray {
		return fmt.Errorf("invalid message: unacceptable_type_in_header: '%s' must be an array", header)
	}
	for item := range value.Items() {
		if item.Type != table.TypeText || len(item.Raw) > maxShortText {
			continue
		}
		if len(c.envelope.Keys) == api.MaxRouteKeys {
			return fmt.Errorf("invalid message: it may have at most %d routing keys, with those of 'CC' and 'BCC': "+
				"publish it several times, or to a fanout exchange", api.MaxRouteKeys)
		}
		c.envelope.Keys = append(c.envelope.Keys, string(item.Raw))
	}
	return nil
}

// isID reports whether a header is a text, bytes, a whole number or void.
func isID(value table.Value) bool {
	_, isNumber := value.Int()
	return isNumber || value.Type == table.TypeText || value.Type == table.TypeBytes || value.Type == table.TypeVoid
}

// idOf returns the deduplication ID, group or tenant in a header, or "" for none. These must be UTF-8, so other
// bytes become base64.
func idOf(header string, value table.Value) (string, error) {
	if !isID(value) {
		return "", fmt.Errorf("invalid message: unacceptable_type_in_header: '%s' must be a text or a whole number", header)
	}
	id, isText := value.Text()
	if !isText || !utf8.ValidString(id) {
		id = value.String()
	}
	if len(id) > api.MaxKeyBytes {
		return "", fmt.Errorf("invalid message: '%s' may have %d bytes", header, api.MaxKeyBytes)
	}
	return id, nil
}

// delayOf returns the delay of the header x-delay: milliseconds as a number or as text. Anything else is no delay.
func delayOf(value table.Value) time.Duration {
	millis, _ := value.Float()
	if n, ok := value.Int(); ok {
		millis = float64(n)
	} else if text, ok := value.Text(); ok {
		n, _ := strconv.ParseInt(text, 10, 64)
		millis = float64(n)
	}
	if millis >= 1 {
		return time.Duration(min(millis, float64(client.MaxDelay.Milliseconds()))) * time.Millisecond
	}
	return 0
}

// readProperties checks the properties and takes priority and time to live from them. It replaces them
// in the envelope if strip is set, or if they ask for a direct reply.
func (c *Composer) readProperties(strip bool) error {
	p, err := table.ReadProperties(c.envelope.Properties)
	if err != nil {
		return err
	}
	if p.Flags&table.HasUserID != 0 && p.UserID != c.User && p.UserID != c.Login {
		return fmt.Errorf("user_id property set to '%s' but authenticated user was '%s'", p.UserID, c.Login)
	}
	if p.Flags&table.HasExpiration != 0 {
		if c.route.Message.TTL, err = timeToLive(p.Expiration); err != nil {
			return fmt.Errorf("invalid expiration '%s': %v", p.Expiration, err)
		}
	}
	if p.Flags&table.HasPriority != 0 {
		c.priority = min(p.Priority, record.PriorityMax) // a queue finds a higher one in the envelope
		c.route.Message.Priority = &c.priority
	}
	direct := p.ReplyTo == DirectReplyTo
	if direct {
		if p.ReplyTo = c.ReplyQueue(); p.ReplyTo == "" {
			return errors.New("fast reply consumer does not exist")
		}
	}
	c.route.ReplyQueue = c.nativeReplyQueue(p.ReplyTo)
	if direct || strip {
		p.Headers = p.Headers.Without("BCC", failuresHeader)
		if !c.HasPieces {
			p.Headers = p.Headers.Without(record.PiecesHeader)
		}
		c.envelope.Properties = p.AppendTo(nil)
	}
	return nil
}

// nativeReplyQueue returns the queue to which workers of other protocols respond. It returns "" if the user
// may not publish there: the broker would refuse that message, and AMQP allows any text as reply-to.
func (c *Composer) nativeReplyQueue(replyTo string) string {
	native := c.reply.of(c.Vhost, replyTo)
	if native == "" {
		return ""
	}
	if time.Since(c.rulesAt) >= rulesLife {
		c.rules, c.rulesAt = c.Rules(), time.Now()
	}
	if !c.rules.May(c.User, access.Publish, native) && !c.rules.User(c.User).OwnsReplyQueue(native) {
		return ""
	}
	return native
}

// timeToLive parses the property expiration. 0 becomes 1 ms, because a native 0 means no limit.
func timeToLive(expiration string) (time.Duration, error) {
	millis, err := strconv.ParseInt(expiration, 10, 64)
	switch {
	case errors.Is(err, strconv.ErrSyntax):
		return 0, errors.New("no_integer")
	case millis < 0:
		return 0, errors.New("value_negative")
	case millis > maxExpiration:
		return 0, errors.New("value_too_large")
	}
	return min(time.Duration(max(millis, 1))*time.Millisecond, client.MaxTTL), nil
}
