package console_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestAConsoleWithoutBodiesSearchesNoSenderIDs(t *testing.T) {
	t.Parallel()
	conn := doortest.Start(t).Conn
	c := console.New(console.Options{Conn: conn, HideBodies: true})
	defer c.Close()
	require.NoError(t, conn.CreateQueue(t.Context(), "q", client.QueueSettings{}))
	r, err := conn.Publish(t.Context(), "q", client.Message{CorrelationID: "0-999-0"})
	require.NoError(t, err)
	require.Contains(t, request(c, "trace?find="+r.ID.String(), nil).Body.String(), "published")
	require.NotContains(t, request(c, "trace?find=0-999-0", nil).Body.String(), "published")
	for _, path := range []string{"trace?find=order-17", "queues/q/messages?known=0-999-0"} {
		require.Equal(t, http.StatusBadRequest, request(c, path, nil).Code, path)
	}
}
