// Package ferrytest runs a real FerryMQ broker inside a Go test, with the native protocol, AMQP, SQS
// and HTTP. It needs no installed program and no container.
//
//	func TestOrders(t *testing.T) {
//		broker := ferrytest.Start(t)
//		shop := NewShop(broker.URL) // the code under test
//		...
//	}
//
// The broker is one node without users or TLS. It uses the real clock and network, so it does not work
// in a bubble of testing/synctest. Like any node, it does not run on Windows.
package ferrytest

import (
	"testing"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

// Broker is a running broker. All its addresses are on 127.0.0.1.
type Broker struct {
	Conn *client.Conn // an open connection, to create queues and check results

	URL     string // for client.Dial: ferry://127.0.0.1:PORT
	AMQPURL string // for AMQP 0-9-1 and 1.0: amqp://guest:guest@127.0.0.1:PORT/
	HTTPURL string // for the HTTP API, and the endpoint for SQS, with any keys: http://127.0.0.1:PORT
}

// Start returns an empty broker that is ready, or fails the test. Each broker has its own ports and
// data, so tests may run in parallel. It ignores FERRY_ variables, and logs its errors to the test.
// When the test and its subtests have ended, the broker stops and its data is removed.
func Start(t testing.TB) *Broker {
	t.Helper()
	n := doortest.Start(t, "--amqp", ports.ForTest(t), "--http", "off")
	return &Broker{Conn: n.Conn, URL: n.NativeURL, AMQPURL: "amqp://guest:guest@" + n.Config.AMQP + "/", HTTPURL: n.URL}
}
