package sections

import (
	"bytes"
	"math"
	"net/url"
	"strconv"
	"strings"
	"uuid"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The fields of the section properties that have a meaning here.
const (
	FieldMessageID, fieldUserID, FieldTo, FieldSubject, fieldReplyTo = 0, 1, 2, 3, 4
	FieldCorrelationID, fieldContentType, fieldContentEncoding       = 5, 6, 7
	fieldCreationTime, fieldGroupID                                  = 9, 10
)

// QueuePrefix begins the address of a queue.
const QueuePrefix = "/queues/"

// Escape returns a name as a segment of an address.
func Escape(name string) string { return strings.ReplaceAll(url.QueryEscape(name), "+", "%20") }

// textFields has the properties that are texts in AMQP 0-9-1, with their conversions.
var textFields = []struct {
	field int
	of    func(*table.Properties) *string
	to    func(amqp10.Value) string
	from  func(string) amqp10.Value
}{
	{FieldMessageID, func(p *table.Properties) *string { return &p.MessageID }, idText, idValue},
	{fieldUserID, func(p *table.Properties) *string { return &p.UserID }, userText, amqp10.Binary[string]},
	{fieldReplyTo, func(p *table.Properties) *string { return &p.ReplyTo }, replyText, replyValue},
	{FieldCorrelationID, func(p *table.Properties) *string { return &p.CorrelationID }, idText, idValue},
	{fieldContentType, func(p *table.Properties) *string { return &p.ContentType }, shortText, symbolValue},
	{fieldContentEncoding, func(p *table.Properties) *string { return &p.ContentEncoding }, shortText, symbolValue},
	{fieldGroupID, func(p *table.Properties) *string { return &p.AppID }, shortText, stringValue},
}

// idHeaders has the headers for the IDs that cannot be properties.
var idHeaders = []struct {
	field int
	name  string
}{{FieldMessageID, "x-message-id"}, {FieldCorrelationID, "x-correlation-id"}}

// needsHeader reports whether an ID is binary or too long.
func needsHeader(id amqp10.Value) bool {
	return id.Type() == amqp10.TypeBinary || (id.IsText() && !isName(id))
}

func storeProperties(f *amqp10.Fields, p *table.Properties) {
	for _, x := range textFields {
		*x.of(p) = x.to(f.Items[x.field])
	}
	p.Timestamp = secondsOf(f.Items[fieldCreationTime])
	for _, x := range idHeaders {
		if id := f.Items[x.field]; id.Type() == amqp10.TypeBinary {
			p.Headers = table.Append(p.Headers, x.name, table.Value{Type: table.TypeBytes, Raw: id.Data()})
		} else if needsHeader(id) {
			p.Headers = table.Append(p.Headers, x.name, table.Text(id.Text()))
		}
	}
}

// restoreProperties replaces the fields that do not convert to the stored properties. It reports whether there were any.
func restoreProperties(f *amqp10.Fields, p *table.Properties) (changed bool) {
	for _, x := range idHeaders {
		if id := &f.Items[x.field]; needsHeader(*id) {
			if v, has := p.Headers.Get(x.name); !has || !bytes.Equal(v.Raw, id.Data()) {
				*id, changed = idOfHeader(v), true
			}
		}
	}
	for _, x := range textFields {
		if stored := *x.of(p); stored != x.to(f.Items[x.field]) {
			f.Items[x.field], changed = nil, true
			if stored != "" {
				f.Items[x.field] = x.from(stored)
			}
		}
	}
	if p.Timestamp != secondsOf(f.Items[fieldCreationTime]) {
		f.Items[fieldCreationTime], changed = nil, true
		if p.Timestamp != 0 {
			f.Items[fieldCreationTime] = amqp10.Timestamp(int64(p.Timestamp) * 1000)
		}
	}
	return changed
}

// idOfHeader returns the ID in one of the idHeaders, or nil if its value would not need that header.
func idOfHeader(v table.Value) amqp10.Value {
	if id := fromValue(v); needsHeader(id) {
		return id
	}
	return nil
}

func secondsOf(timestamp amqp10.Value) uint64 {
	millis, _ := timestamp.Int()
	return uint64(max(millis, 0) / 1000)
}

const uuidPrefix = "urn:uuid:"

func idText(id amqp10.Value) string {
	if id.Type() == amqp10.TypeUUID {
		return uuidPrefix + uuid.UUID(id.Data()).String()
	}
	if n, ok := id.Uint(); ok {
		return strconv.FormatUint(n, 10)
	}
	return shortText(id)
}

func idValue(text string) amqp10.Value {
	if strings.HasPrefix(text, uuidPrefix) {
		if id, err := uuid.Parse(text); err == nil {
			return amqp10.Fixed(amqp10.TypeUUID, id[:]...)
		}
	}
	return textOrBinary([]byte(text))
}

// userText never drops a user-id, whatever its type and length, because that must be checked.
func userText(id amqp10.Value) string { return string(id.Data()) }

func shortText(v amqp10.Value) string {
	if !isName(v) {
		return ""
	}
	return v.Text()
}

func symbolValue(text string) amqp10.Value { return amqp10.Symbol(validText(text)) }
func stringValue(text string) amqp10.Value { return amqp10.String(validText(text)) }

func replyText(address amqp10.Value) string {
	text := address.Text()
	if queue, ok := strings.CutPrefix(text, QueuePrefix); ok {
		text, _ = url.PathUnescape(queue)
	}
	if len(text) > table.MaxName {
		return ""
	}
	return text
}

func replyValue(queue string) amqp10.Value { return amqp10.String(QueuePrefix + Escape(queue)) }

// ttlOf converts the property expiration, and returns nil if there is none.
func ttlOf(expiration string) amqp10.Value {
	if expiration == "" {
		return nil
	}
	millis, _ := strconv.ParseUint(expiration, 10, 64)
	return amqp10.Uint(uint32(min(millis, math.MaxUint32)))
}
