package broker

import (
	"crypto/tls"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
)

// encryptedConn passes for a connection with TLS.
type encryptedConn struct{ net.Conn }

func (encryptedConn) ConnectionState() tls.ConnectionState { return tls.ConnectionState{} }

func TestEncryptedConnectionsGetGrowingReconnectDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startBroker(t, "a", newLeading(t, "a"), newFakePeers(t, "a"))
		connectEncrypted := func() (*testClient, time.Duration) {
			ours, theirs := net.Pipe()
			go b.Serve(encryptedConn{theirs}, transport.Preface{Kind: transport.KindClient})
			c := newTestClient(t, ours)
			t.Cleanup(c.close)
			return c, time.Duration(c.hello().ReconnectDelayMs) * time.Millisecond
		}
		first, delay := connectEncrypted()
		require.Zero(t, delay)
		for range 10 * runtime.GOMAXPROCS(0) {
			_, delay = connectEncrypted()
		}
		require.Equal(t, 10*reconnectCost, delay)
		require.Zero(t, connectTo(t, b).hello().ReconnectDelayMs, "without TLS")
		first.close()
		synctest.Wait()
		_, delay = connectEncrypted()
		require.Zero(t, delay, "the delay of a closed connection is used again")
		require.Less(t, reconnectDelay(1<<20), reconnectDelayMax)
	})
}

func TestSlotsGiveTheLowestFreeNumber(t *testing.T) {
	var s slots
	var used []int // ascending
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		if len(used) > 0 && random.IntN(3) == 0 {
			i := random.IntN(len(used))
			s.free(used[i])
			used = slices.Delete(used, i, i+1)
			continue
		}
		want := 0
		for want < len(used) && used[want] == want {
			want++
		}
		require.Equal(t, want, s.take())
		used = slices.Insert(used, want, want)
	}
}
