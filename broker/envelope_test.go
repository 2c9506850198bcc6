package broker

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

// enveloped returns a message of an AMQP publisher, and what a client without envelopes gets for it.
func enveloped(body string) (stored, plain client.Message) {
	p := table.Properties{ContentType: "text/plain", ReplyTo: "any text", AppID: "shop", Headers: table.Table(nil).With("n", table.Int(7))}
	stored = client.Message{Body: []byte(body), Envelope: &client.Envelope{Exchange: "events", Keys: []string{"key", "cc"}, Properties: p.AppendTo(nil)}}
	return stored, client.Message{Body: stored.Body, ContentType: "text/plain", Header: client.Header{"n": {"7"}, "reply-to": {"any text"}}}
}

func browseAll(t *testing.T, c *client.Conn, queue string, f client.Filter) (all []client.BrowsedMessage) {
	t.Helper()
	for m, err := range c.BrowseMessages(t.Context(), queue, f) {
		require.NoError(t, err)
		require.NoError(t, m.Err)
		all = append(all, m)
	}
	return all
}

func TestOnlyClientsThatAskGetEnvelopes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTakeStage(t, client.QueueSettings{}), t.Context()
		stored, plain := enveloped("a")
		for c, want := range map[*client.Conn]client.Message{
			s.near: plain, s.far: plain, s.dial(s.a, client.WithEnvelopes()): stored, s.dial(s.b, client.WithEnvelopes()): stored,
		} {
			_, err := s.far.Publish(ctx, "q", stored)
			require.NoError(t, err)
			found := browseAll(t, c, "q", client.Filter{Header: "n", HeaderValue: "7"})[0]
			require.Equal(t, want, *found.Message)
			require.Equal(t, []string{"events", "key"}, []string{found.Exchange, found.RoutingKey})

			taken := s.take(c, client.TakeOptions{}, "a")[0]
			require.Equal(t, want, taken.Message)
			require.NoError(t, s.settle(c, taken.Handle.Return()))

			got := make(chan client.Message, 1)
			k, err := c.Consume(ctx, "q", func(ctx context.Context, d *client.Delivery) error {
				if d.IsRequest {
					return d.Reply(ctx, stored)
				}
				got <- d.Message
				return nil
			})
			require.NoError(t, err)
			require.Equal(t, want, <-got)
			response, err := c.Request(ctx, "q", client.Message{})
			require.NoError(t, err)
			require.Equal(t, want, response.Message)
			require.NoError(t, k.Stop(ctx))
		}
	})
}

func TestConvertedMessagesFitIntoFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{})
		voids := table.Value{Type: table.TypeArray, Raw: bytes.Repeat([]byte{table.TypeVoid}, 12000)} // five times as large in JSON
		p := table.Properties{Headers: table.Table(nil).With("list", voids)}
		m := client.Message{Envelope: &client.Envelope{Properties: p.AppendTo(nil)}}
		const n = 80
		for range n {
			_, err := s.near.Publish(t.Context(), "q", m)
			require.NoError(t, err)
		}
		require.Len(t, browseAll(t, s.far, "q", client.Filter{}), n)
		taken, err := s.far.Take(t.Context(), "q", client.TakeOptions{Max: n})
		require.NoError(t, err)
		require.Len(t, taken, n)
		require.Equal(t, voids.String(), taken[n-1].Header.Get("list"))
	})
}

func TestEditMoveAndRedriveKeepTheEnvelope(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTakeStage(t, client.QueueSettings{}), t.Context()
		stored, _ := enveloped("typo")
		_, err := s.near.Publish(ctx, "q", stored)
		require.NoError(t, err)
		s.reject(1)

		letter := browseAll(t, s.far, "q.dlq", client.Filter{})[0]
		letter.Message.Body = []byte("mended")
		letter.Message.Header.Set("by", "operator")
		_, err = s.far.EditMessage(ctx, "q.dlq", letter.MessageRef, *letter.Message)
		require.NoError(t, err)
		errs, err := s.far.MoveMessages(ctx, "q.dlq", client.Move{}, browseAll(t, s.far, "q.dlq", client.Filter{})[0].MessageRef)
		require.NoError(t, err)
		require.NoError(t, errs[0])

		p, err := table.ReadProperties(stored.Envelope.Properties)
		require.NoError(t, err)
		p.Headers = p.Headers.With("by", table.Text("operator"))
		stored.Body, stored.Envelope.Properties = []byte("mended"), p.AppendTo(nil)
		require.Equal(t, stored, s.take(s.dial(s.b, client.WithEnvelopes()), client.TakeOptions{Wait: time.Second}, "mended")[0].Message)
	})
}

func TestRepeatedEditOfAnEnvelopedMessageGetsItsFirstResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{})
		stored, _ := enveloped("typo")
		_, err := s.near.Publish(t.Context(), "q", stored)
		require.NoError(t, err)
		m := browseAll(t, s.near, "q", client.Filter{})[0]
		plain, err := record.Append(nil, &record.Message{Body: []byte("mended"), Headers: []record.Header{{Key: "n", Value: "8"}}})
		require.NoError(t, err)
		items := []api.AmendItem{{Place: m.Place, Index: m.ID.Index, Position: m.ID.Position}}

		forwarded := &command.Amend{Queue: "q", Action: api.AmendEdit, Items: items, Record: plain}
		require.Contains(t, s.a.shards.main.prepareAmend(forwarded).Detail, "would erase the envelope")

		c := attached(t, s.b, 1)
		edit := transport.Amend{OpHeader: c.header(), Queue: "q", Action: api.AmendEdit, Items: items, Record: plain}
		first := c.wantCode(c.send(transport.OpAmend, edit), api.CodeOK)
		require.Equal(t, first.Index, c.wantCode(c.send(transport.OpAmend, edit), api.CodeOK).Index)
	})
}
