package management

import (
	"bufio"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/message"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

const (
	// publishCopies is how often a payload is in memory beside its request: as text, as bytes and as a record.
	publishCopies = 3
	// maxPropertyBytes is the largest frame of AMQP, in which properties must fit.
	maxPropertyBytes = 128 << 10
	// getLease is the time in which the caller of a get must read the answer.
	getLease = 2 * time.Minute
)

// property is a field of table.Properties with its name in JSON.
type property struct {
	name  string
	flag  uint16
	field any
}

func propertiesOf(p *table.Properties) []property {
	return []property{
		{"content_type", table.HasContentType, &p.ContentType},
		{"content_encoding", table.HasContentEncoding, &p.ContentEncoding},
		{"headers", table.HasHeaders, &p.Headers},
		{"delivery_mode", table.HasDeliveryMode, &p.DeliveryMode},
		{"priority", table.HasPriority, &p.Priority},
		{"correlation_id", table.HasCorrelationID, &p.CorrelationID},
		{"reply_to", table.HasReplyTo, &p.ReplyTo},
		{"expiration", table.HasExpiration, &p.Expiration},
		{"message_id", table.HasMessageID, &p.MessageID},
		{"timestamp", table.HasTimestamp, &p.Timestamp},
		{"type", table.HasType, &p.Type},
		{"user_id", table.HasUserID, &p.UserID},
		{"app_id", table.HasAppID, &p.AppID},
		{"cluster_id", table.HasClusterID, &p.ClusterID},
	}
}

// encodeProperties turns JSON into AMQP's properties. Like RabbitMQ, it ignores unknown ones, and accepts []
// for none.
func encodeProperties(data json.RawMessage) ([]byte, error) {
	isNone := func(v json.RawMessage) bool { return len(v) == 0 || string(v) == "null" || emptyList.Match(v) }
	var given map[string]json.RawMessage
	if len(data) > maxPropertyBytes || (!isNone(data) && json.Unmarshal(data, &given) != nil) {
		return nil, door.Invalid("properties must be a JSON object of at most %d bytes", maxPropertyBytes)
	}
	var p table.Properties
	for _, x := range propertiesOf(&p) {
		if isNone(given[x.name]) {
			continue
		}
		if err := json.Unmarshal(given[x.name], x.field); err != nil {
			return nil, door.Invalid("the property %s cannot be %.40s", x.name, given[x.name])
		}
		if text, ok := x.field.(*string); ok && len(*text) > math.MaxUint8 {
			return nil, door.Invalid("the property %s has at most %d bytes", x.name, math.MaxUint8)
		}
		p.Flags |= x.flag
	}
	return p.AppendTo(nil), nil
}

func describeProperties(encoded []byte) object {
	p, _ := table.ReadProperties(encoded) // a node stores only well-formed ones
	all := object{}
	for _, x := range propertiesOf(&p) {
		if p.Flags&x.flag != 0 {
			all[x.name] = x.field
		}
	}
	return all
}

// protocol is the form of a message. That of AMQP 1.0 has its headers, TTL and priority in other fields.
type protocol string

func (p protocol) check() error {
	if p != "" && p != "amqp091" {
		return door.Invalid("the protocol %.32q is not supported: leave it out, and use the properties of AMQP 0-9-1", string(p))
	}
	return nil
}

// publish answers when the message is confirmed.
func publish(c *call) error {
	data, err := c.Body()
	if err != nil {
		return err
	}
	err = c.Borrow(small+publishCopies*len(data), func(int) error {
		route, err := c.routeOf(data)
		if err == nil {
			_, err = c.conn.Route(c.Context(), *route)
		}
		return err
	})
	if errors.Is(err, client.ErrUnroutable) {
		return c.answer(object{"routed": false}, nil)
	}
	return c.answer(object{"routed": true}, err)
}

// routeOf returns the route for the body of a publish.
func (c *call) routeOf(data []byte) (*client.Route, error) {
	var b struct {
		Key        *string         `json:"routing_key"`
		Payload    *string         `json:"payload"`
		Encoding   string          `json:"payload_encoding"`
		Properties json.RawMessage `json:"properties"`
		Protocol   protocol        `json:"protocol"`
	}
	if err := decodeBody(data, &b); err != nil {
		return nil, err
	}
	if err := b.Protocol.check(); err != nil {
		return nil, err
	}
	if b.Key == nil || b.Payload == nil {
		return nil, door.Invalid("a publish needs routing_key and payload")
	}
	properties, err := encodeProperties(b.Properties)
	if err != nil {
		return nil, err
	}
	var payload []byte
	switch b.Encoding {
	case "", "string":
		payload = []byte(*b.Payload)
	case "base64":
		if payload, err = base64.StdEncoding.DecodeString(*b.Payload); err != nil {
			return nil, door.Invalid("payload: %v", err)
		}
	default:
		return nil, door.Invalid("payload_encoding is string or base64")
	}
	exchange := c.exchange().Name
	if exchange == defaultExchange {
		exchange = ""
	}
	composer := message.Composer{Sender: message.Sender{Vhost: c.vhost, User: c.user(), Login: c.loginName(),
		Rules: c.o.Rules, ReplyQueue: func() string { return "" }}}
	route, err := composer.Compose(exchange, *b.Key, properties, payload)
	if err != nil {
		return nil, door.Invalid("%v", err)
	}
	return route, nil
}

// ackModes has what a get does with its messages.
var ackModes = map[string]func(client.Handle) client.Settlement{
	"ack_requeue_true":     requeue,
	"reject_requeue_true":  requeue,
	"ack_requeue_false":    client.Handle.Ack,
	"reject_requeue_false": func(h client.Handle) client.Settlement { return h.Reject("rejected through the management API") },
}

// requeue counts no failure, so that looking at a message never makes it a dead letter.
func requeue(h client.Handle) client.Settlement {
	return h.Nack(client.WithReason(client.ReasonShutdown))
}

// number is a whole number from 0 that may be in quotes, as rabbitmqadmin sends it.
type number int

func (n *number) UnmarshalJSON(data []byte) error {
	v, err := strconv.Atoi(strings.Trim(string(data), `"`))
	*n = number(v)
	if err != nil || v < 0 {
		return fmt.Errorf("%.40s is no whole number from 0", data)
	}
	return nil
}

// getBody is the body of a get.
type getBody struct {
	Count    number   `json:"count"`
	AckMode  string   `json:"ackmode"`
	Encoding string   `json:"encoding"`
	Truncate number   `json:"truncate"`
	Protocol protocol `json:"protocol"`
}

// getMessages sends the messages before it settles them, and ends the list afterwards. So a failure returns
// them to the queue, and a whole answer means that they are settled.
func getMessages(c *call) error {
	b := getBody{Count: 1, Encoding: "auto", Truncate: math.MaxInt}
	switch err := c.readBody(&b); {
	case err != nil:
		return err
	case b.Protocol.check() != nil:
		return b.Protocol.check()
	case ackModes[b.AckMode] == nil:
		return door.Invalid("ackmode is ack_requeue_true, reject_requeue_true, ack_requeue_false or reject_requeue_false")
	case b.Encoding != "auto" && b.Encoding != "base64":
		return door.Invalid("encoding is auto or base64")
	}
	q, err := c.conn.Queue(c.Context(), c.queue().Native)
	if err != nil || b.Count == 0 {
		return c.answer([]object{}, err)
	}
	labels, err := declaration.LabelsOf(c.Context(), c.conn, &q)
	if err != nil {
		return err
	}
	_, quorum := declaration.DeclaredQueue(&q, labels)
	begun := false
	err = c.Take(c.conn, q.Name, client.TakeOptions{Max: min(int(b.Count), api.MaxItems), Lease: getLease, NoWatch: true}, func(taken []client.Taken) error {
		begun = true
		if err := c.sendMessages(&b, taken, message.CountingOf(&q, quorum)); err != nil || len(taken) == 0 {
			return err
		}
		return c.settle(taken, ackModes[b.AckMode])
	})
	if err == nil {
		_, _ = fmt.Fprintln(c.w, "]") // the caller has left
	} else if begun {
		panic(http.ErrAbortHandler)
	}
	return err
}

func (c *call) settle(taken []client.Taken, how func(client.Handle) client.Settlement) error {
	items := make([]client.Settlement, len(taken))
	for i := range taken {
		items[i] = how(taken[i].Handle)
	}
	ctx, cancel := context.WithTimeout(c.HTTP.Context(), door.RequestTimeout) // sending may have used up that of the request
	defer cancel()
	errs, err := c.conn.Settle(ctx, items...)
	return errors.Join(append(errs, err)...)
}

// sendMessages sends a list without its end.
func (c *call) sendMessages(b *getBody, taken []client.Taken, counting message.Counting) error {
	c.w.Header().Set("Content-Type", "application/json")
	w, q := bufio.NewWriter(c.w), c.queue() // Flush returns the error of any write
	w.WriteByte('[')
	for i := range taken {
		t := &taken[i]
		content := message.ContentOf(&t.Message, q.Name, q.Native, counting, t.Attempt, t.Failures)
		head, err := json.Marshal(object{"exchange": content.Exchange, "routing_key": content.Key, "properties": describeProperties(content.Properties),
			"redelivered": t.Attempt > 1, "message_count": t.Remaining + uint64(len(taken)-1-i), "payload_bytes": len(t.Body)})
		if err != nil {
			return err
		}
		if i > 0 {
			w.WriteByte(',')
		}
		w.Write(head[:len(head)-1])
		writePayload(w, t.Body[:min(len(t.Body), int(b.Truncate))], b.Encoding == "auto")
		w.WriteByte('}')
	}
	return cmp.Or(w.Flush(), http.NewResponseController(c.w).Flush())
}

// writePayload writes the last fields of a message. json.Marshal would need up to six times its memory.
func writePayload(w *bufio.Writer, payload []byte, textIfPossible bool) {
	if textIfPossible && utf8.Valid(payload) {
		w.WriteString(`,"payload_encoding":"string","payload":"`)
		for _, c := range payload {
			switch {
			case c < ' ':
				fmt.Fprintf(w, `\u%04x`, c)
			case c == '"', c == '\\':
				w.WriteByte('\\')
				fallthrough
			default:
				w.WriteByte(c)
			}
		}
	} else {
		w.WriteString(`,"payload_encoding":"base64","payload":"`)
		encoder := base64.NewEncoder(base64.StdEncoding, w)
		encoder.Write(payload)
		encoder.Close()
	}
	w.WriteByte('"')
}
