package flow

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestAnSNSSubscriptionIsOneArrowWithItsFilter(t *testing.T) {
	s := &Scene{Wiring: Wiring{Exchanges: []client.ExchangeInfo{{Name: "events", Exchange: client.Exchange{Labels: map[string]string{snstopic.Label: "true"}}}}}}
	subscribe := func(queue string, revision int64, filter string) {
		arguments := table.Append(nil, snstopic.Revision, table.Int(revision)).With(snstopic.FilterPolicy, table.Text(filter))
		s.bind(client.Binding{Source: "events", Destination: queue, Key: snstopic.Key("events", queue), Arguments: arguments})
	}
	for _, queue := range []string{"audit", "paid", "left"} {
		s.addQueue(queue)
	}
	subscribe("audit", 1, "")
	subscribe("paid", 2, "{\n  \"kind\": [\"paid\"]\n}")
	subscribe("paid", 1, `{"kind": ["old"]}`)
	check := func(arrows int, label string) {
		t.Helper()
		p := s.draw(Scope{})
		require.Equal(t, arrows, p.arrows(func(Arrow) bool { return true }))
		require.Subset(t, p.texts(), []string{label, `{"kind":["paid"]}`})
		require.NotRegexp(t, `old|[0-9a-f]{8}-`, strings.Join(p.texts(), " "))
	}
	check(2, "SNS topic")
	for _, queue := range []string{"audit", "paid", "left"} { // left has unsubscribed since
		s.publishes("shop", "events", queue, snstopic.Key("events", "audit"))
	}
	check(3, "events")
}
