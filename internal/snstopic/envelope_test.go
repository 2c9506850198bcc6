package snstopic

import (
	"encoding/json"
	"net/url"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// parsed has the fields of an envelope, with the types of Amazon's library for Lambda in Go.
type parsed struct {
	Type, MessageId, TopicArn, Subject, Message, SequenceNumber string
	SignatureVersion, SigningCertURL, UnsubscribeURL            string

	Timestamp         time.Time
	Signature         []byte // Java decodes it from base64
	MessageAttributes map[string]struct{ Type, Value string }
}

func TestEnvelopeHasWhatAmazonsParsersRequire(t *testing.T) {
	at := time.Date(2027, 1, 2, 3, 4, 5, 0, time.FixedZone("", 3600))
	envelope := (&Notification{ID: "id", TopicARN: "arn", Time: at, Message: []byte("x")}).Envelope()
	var p parsed
	require.NoError(t, json.Unmarshal(envelope, &p))
	require.Equal(t, []string{"Notification", "id", "arn", "x", "1"}, []string{p.Type, p.MessageId, p.TopicArn, p.Message, p.SignatureVersion})
	require.Contains(t, string(envelope), `"Timestamp":"2027-01-02T02:04:05.000Z"`, "Powertools for TypeScript accepts no offset")
	require.NotContains(t, string(envelope), "null", "Java's SDK 2 accepts only strings")
	require.Regexp(t, `^https://sns\.[a-z0-9-]{3,}\.amazonaws\.com/\w+\.pem$`, p.SigningCertURL, "the rule of .NET")
	unsubscribe, err := url.ParseRequestURI(p.UnsubscribeURL)
	require.NoError(t, err)
	require.Equal(t, "https sns.invalid", unsubscribe.Scheme+" "+unsubscribe.Host)
}

func FuzzEnvelopeKeepsEachTextWithinItsSize(f *testing.F) {
	for _, text := range []string{"", "plain", "\"\\\n\r\t\b\f\x00\x1f\x7f", "<&>é\u2028\ufffd\ufffe\uffff"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if !utf8.ValidString(text) {
			return
		}
		n := Notification{ID: text, TopicARN: text, Subject: text, Message: []byte(text), Attributes: []MessageAttribute{{text, text, text}, {text + "2", "String", "x"}}}
		envelope := n.Envelope()
		require.LessOrEqual(t, len(envelope), n.EnvelopeSize())
		require.NotContains(t, string(envelope), "\uffff")
		require.True(t, IsEnvelope(envelope))
		var p parsed
		require.NoError(t, json.Unmarshal(WithSequenceNumber(envelope, "17"), &p))
		a := p.MessageAttributes[text]
		require.Equal(t, []string{text, text, text, text, "17"}, []string{p.Subject, p.Message, a.Type, a.Value, p.SequenceNumber})
	})
}
