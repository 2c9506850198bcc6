package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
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
