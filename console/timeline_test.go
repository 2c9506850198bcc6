package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestEachCopyOfAMessageIsFollowedByItself(t *testing.T) {
	last, holding := whereabouts([]client.TraceEvent{
		{Kind: "published", Queue: "emails"}, {Kind: "published", Queue: "payments"}, {Kind: "published", Queue: "bills"},
		{Kind: "dead", Queue: "payments"}, {Kind: "moved", Queue: "payments.dlq", Detail: "payments"},
		{Kind: "dead", Queue: "bills"}, {Kind: "acked", Queue: "payments"}, {Kind: "duplicate", Queue: "emails"},
	})
	require.Equal(t, []string{"emails", "payments", "bills.dlq", "payments", "payments", "bills.dlq", "payments", ""}, last)
	require.Equal(t, []string{"bills.dlq", "emails"}, holding)
}
