package deadletter

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The expected headers are those of RabbitMQ 3.10, with x-last-death-* of later versions.

func newRewriter() *rewriter {
	return &rewriter{
		route: api.DeadLetterRoute{Set: true, Exchange: "vhost.v.dlx"}, queue: "vhost.v.q", queueID: 7,
		queueName: "q", exchangeName: "dlx",
	}
}

// published returns a message with the keys k, cc and bcc.
func published(t testing.TB, headers string) record.Message {
	h, err := table.FromJSON([]byte(headers))
	require.NoError(t, err)
	p := table.Properties{Headers: h, Expiration: "10", AppID: "app"}
	return record.Message{Body: []byte("body"), Envelope: &record.Envelope{Exchange: "in", Keys: []string{"k", "cc", "bcc"}, Properties: p.AppendTo(nil)}}
}

func rewritten(t testing.TB, w *rewriter, m record.Message, reason string) (routed.Address, record.Message) {
	t.Helper()
	stored, err := record.Append(nil, &m)
	require.NoError(t, err)
	c, err := w.rewrite(stored, &api.Death{Reason: reason, AtMs: 60_000})
	require.NoError(t, err)
	require.NoError(t, c.to.Check())
	v, err := record.Parse(c.record)
	require.NoError(t, err)
	if reasons[reason] != reasonRejected {
		require.Equal(t, trail{w.queueID}, decodeTrail([]byte(v.Text(record.TagTrail))), "the copy must not return to its queue")
	}
	return c.to, v.Message()
}

func headerOf(m record.Message, name string) string {
	if v, ok := table.HeadersOf(m.Envelope.Properties).Get(name); ok {
		return v.String()
	}
	return ""
}

func TestFirstDeathKeepsTheKeysAndRemovesTheTimes(t *testing.T) {
	m := published(t, `{"CC":["cc",5],"z":1}`)
	m.TTLMillis, m.DelayMillis, m.DedupID, m.Priority, m.GroupKey = 10, 20, "id", new(uint8(3)), "g"
	to, got := rewritten(t, newRewriter(), m, api.DeathExpired)
	require.Equal(t, routed.Address{Exchange: "vhost.v.dlx", Keys: m.Envelope.Keys, DeadLetter: true}, to)
	require.Equal(t, record.Message{
		Body: m.Body, Priority: m.Priority, GroupKey: "g",
		Envelope: &record.Envelope{Exchange: "dlx", Keys: m.Envelope.Keys, Properties: got.Envelope.Properties},
	}, got)
	p, err := table.ReadProperties(got.Envelope.Properties)
	require.NoError(t, err)
	require.Equal(t, table.HasHeaders|table.HasAppID, p.Flags)
	require.JSONEq(t, `{"CC":["cc",5],"z":1,
		"x-death":[{"count":1,"reason":"expired","queue":"q","time":"1970-01-01T00:01:00Z","exchange":"in","routing-keys":["k","cc"],"original-expiration":"10"}],
		"x-first-death-exchange":"in","x-first-death-queue":"q","x-first-death-reason":"expired",
		"x-last-death-exchange":"in","x-last-death-queue":"q","x-last-death-reason":"expired"}`, p.Headers.String())
}

func TestKeyOfTheRouteReplacesAllKeysAndTheHeaderCC(t *testing.T) {
	w := newRewriter()
	w.route, w.exchangeName = api.DeadLetterRoute{Set: true, HasKey: true, Key: "failed"}, ""
	to, got := rewritten(t, w, published(t, `{"CC":["cc"]}`), api.DeathRejected)
	require.Equal(t, routed.Address{Keys: []string{"vhost.v.failed"}, DeadLetter: true}, to)
	require.Equal(t, []string{"failed"}, got.Envelope.Keys)
	require.Empty(t, headerOf(got, "CC"))
	require.Contains(t, headerOf(got, "x-death"), `"routing-keys":["k","cc"]`)
}

func TestLaterDeathsAreCountedByQueueAndReason(t *testing.T) {
	_, got := rewritten(t, newRewriter(), published(t, `{"x-first-death-queue":"first","x-last-death-queue":"o","x-death":[
		{"queue":"o","reason":"expired"},{"queue":"o","reason":"expired"},7,{"queue":"q","reason":"rejected","count":1},
		{"queue":"q","reason":"maxlen","count":3,"old":1},{"queue":"p","reason":"expired","count":2},{"queue":"p","reason":"expired","count":5}]}`), api.DeathOverflow)
	require.JSONEq(t, `[{"queue":"q","reason":"maxlen","count":4,"old":1},{"queue":"o","reason":"expired","count":2},
		{"queue":"q","reason":"rejected","count":1},{"queue":"p","reason":"expired","count":2}]`, headerOf(got, "x-death"))
	require.Equal(t, []string{"first", "q"}, []string{headerOf(got, "x-first-death-queue"), headerOf(got, "x-last-death-queue")})
}

func TestEachReasonHasANameAndReplacesAnInvalidHistory(t *testing.T) {
	for _, reason := range api.DeathReasons {
		_, got := rewritten(t, newRewriter(), published(t, `{"x-death":"invalid"}`), reason)
		require.Regexp(t, `^\[{"count":1,"reason":"[a-z_]+",[^}]*}]$`, headerOf(got, "x-death"))
	}
}

func TestMessageOfAnotherProtocolGetsAnEnvelope(t *testing.T) {
	m := record.Message{ContentType: "text/plain", Headers: []record.Header{{Key: "h", Value: "v"}}}
	to, got := rewritten(t, newRewriter(), m, api.DeathFailures)
	require.Equal(t, []string{"q"}, to.Keys)
	require.Equal(t, "delivery_limit", headerOf(got, "x-first-death-reason"))
	plain := got.Plain(record.MessageMax)
	require.Equal(t, m.ContentType, plain.ContentType)
	require.Equal(t, m.Headers[0], plain.Headers[0])

	m.Headers[0].Key = strings.Repeat("k", record.KeyMax) // too long for a field table
	to, got = rewritten(t, newRewriter(), m, api.DeathFailures)
	require.Equal(t, []string{"q"}, to.Keys)
	require.Equal(t, m, got)
}

func TestLetterGetsOnlyWhatFits(t *testing.T) {
	for _, size := range []int{record.SmallMax, record.MessageMax} {
		m, w := published(t, `{}`), newRewriter()
		m.Body = append(m.Body, make([]byte, size-record.LogicalSize(&m))...)
		_, got := rewritten(t, w, m, api.DeathExpired)
		require.Equal(t, "dlx", got.Envelope.Exchange)
		require.Empty(t, headerOf(got, "x-death"))

		w.exchangeName = strings.Repeat("x", 100)
		_, got = rewritten(t, w, m, api.DeathExpired)
		require.True(t, bytes.Equal(m.Body, got.Body))
		m.Body, got.Body = nil, nil // too long to compare by reflection, or to print
		require.Equal(t, m, got)
	}
}

func TestCircleLongerThanATrailIsFound(t *testing.T) {
	const first, length = 1 << 63, 2 * trailMax
	var passed trail
	for step := uint64(0); !slices.Contains(passed, first+step%length); step++ {
		encoded := passed.with(first+step%length, "expired").encode()
		require.LessOrEqual(t, len(encoded), record.TrailMax)
		require.Less(t, step, uint64(10*length))
		passed = decodeTrail([]byte(encoded))
	}
}

func TestMessageThatWasMovedBackTakesItsWayAgain(t *testing.T) {
	require.Equal(t, trail{1, 2}, trail{1, 2, 3}.with(2, "expired"))
}

// FuzzRewrite checks that no headers and keys of a publisher keep a letter from being routed.
func FuzzRewrite(f *testing.F) {
	f.Add([]byte(table.HeadersOf(published(f, `{"CC":["cc"],"x-death":[{"queue":"q","reason":"expired","count":9223372036854775807}]}`).Envelope.Properties)), strings.Repeat("k", 300))
	f.Fuzz(func(t *testing.T, headers []byte, key string) {
		p := table.Properties{Headers: headers}
		m := record.Message{Envelope: &record.Envelope{Keys: []string{"", key}, Properties: p.AppendTo(nil)}}
		if _, err := record.Append(nil, &m); err == nil {
			rewritten(t, newRewriter(), m, api.DeathExpired)
		}
	})
}
