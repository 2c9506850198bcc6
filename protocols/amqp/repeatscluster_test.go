package amqp_test

import (
	"fmt"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestARepeatedDeclarationRestoresWhatAnotherNodeHasDeleted(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	const messages = 20
	cluster := amqptest.StartCluster(t)
	m := &meter{Channel: cluster[0].Channel(), t: t, name: "q"}
	other := cluster[1].Channel()
	// The other node counts, so that the publisher sends nothing but its declarations and messages.
	publish := func(when string) {
		for range messages {
			m.must(declareExchange("q", nil)(m.Channel))
			m.declareAndBind()
			m.must(m.Publish("q", "", false, false, amqp.Publishing{}))
		}
		require.Eventually(t, func() bool {
			q, err := cluster[1].Conn.Queue(t.Context(), "q")
			return err == nil && q.Ready == messages
		}, amqptest.Patience, time.Millisecond, when)
		m.must(second(other.QueuePurge("q", false)))
	}
	publish("at first")
	for kind, remove := range map[string]func() error{
		"queue":    func() error { return second(other.QueueDelete("q", false, false, false)) },
		"exchange": func() error { return other.ExchangeDelete("q", false, false) },
		"binding":  func() error { return other.QueueUnbind("q", "", "q", nil) },
	} {
		for _, leader := range []string{"n2", "n3", "n1"} {
			m.must(remove())
			moved := make(chan error, 1)
			go func() { moved <- cluster[2].Conn.TransferShardLeader(t.Context(), api.MainShard, leader) }()
			publish(fmt.Sprintf("without the %s, while %s becomes the leader", kind, leader))
			m.must(<-moved)
			m.must(remove())
			publish(fmt.Sprintf("without the %s, while %s leads", kind, leader))
		}
	}
}
