package console

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestBindIsOfferedOnlyForKeysThatAFormKeeps(t *testing.T) {
	d := exchangeData{Unroutable: &status.Unroutable{Senders: []client.Use{{Keys: []string{"a b", " a", "a\nb", "shortened…"}}}}}
	d.Type = client.ExchangeDirect
	offers := d.bindKeys(&caller{console: &Console{}})
	require.Len(t, offers, 1)
	require.Equal(t, "a b", offers[0].On.Get("key"))
}

func TestUnroutableMessagesOfTheDefaultExchangeLeadToTheQueues(t *testing.T) {
	s := sample{unroutable: []status.Unroutable{{DropInfo: client.DropInfo{Name: status.DefaultExchange}}}}
	s.linkUnroutable(t.Context(), nil)
	require.Equal(t, "queues", s.unroutable[0].Page)
}

func TestKeysMatchAsInAnExchange(t *testing.T) {
	for pattern, want := range map[string]bool{
		"a.b.c": true, "#": true, "a.#": true, "a.*.c": true, "#.a.#.c.#": true, "": false, "*": false, "a.*": false, "a.b.c.*": false, "#.b": false,
	} {
		require.Equal(t, want, keyMatches(client.ExchangeTopic, pattern, "a.b.c"), pattern)
	}
	require.False(t, keyMatches(client.ExchangeTopic, "*", ""))
	require.False(t, keyMatches(client.ExchangeDirect, "#", "a"))
}

func TestASubscriptionShowsThatItsQueueOrTopicIsHeld(t *testing.T) {
	heldTopic := status.Cluster{Groups: []client.GroupInfo{{Held: []api.HeldQueue{{Name: "events", Topic: true, SNS: true}}}}}
	for want, s := range map[string]*sample{
		">works<":      {},
		">queue held<": {queues: []status.Queue{{QueueInfo: &client.QueueInfo{Name: "archive"}, PublishersWait: true}}},
		">topic held<": {cluster: heldTopic},
	} {
		c := &caller{console: &Console{}, sampler: newSampler(&Options{}, "", nil)}
		c.sampler.now = s
		close(c.sampler.tried)
		r, page := httptest.NewRequest(http.MethodGet, Path+"exchanges/events", nil), httptest.NewRecorder()
		var from bindingList
		from.Rows = []bindingRow{{Source: "events", Destination: "archive", SNS: &status.SNSSubscription{}}}
		c.show(page, r, view{Page: "exchange", Data: exchangeData{From: from.page(r, c, "out-")}}, nil)
		require.Contains(t, page.Body.String(), want)
	}
}
