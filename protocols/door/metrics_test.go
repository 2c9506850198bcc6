package door

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestTheUserWithTheMostJobsIsNamed(t *testing.T) {
	withPort(t, Options{}, func(s *scene) {
		start := func(user string, jobs int, lasts time.Duration) {
			r := &Request{port: s.port, ctx: s.Context(), caller: Caller{Principal: access.Principal{User: user}}}
			conn := &sharedConn{ready: make(chan struct{}), users: 1} // the port has no broker to dial
			close(conn.ready)
			s.port.pool.conns[r.caller] = conn
			for range jobs {
				require.NoError(s, r.Go(1, func() error { return nil }, func(context.Context, *client.Conn) { time.Sleep(lasts) }))
			}
		}
		start("billing", 2, time.Minute)
		start("shop", MaxJobs-2, time.Second)
		var full, later limit.Uses
		s.port.NoteLimits(&full)
		require.True(s, full[limit.MoveTasks].Reached())
		require.Equal(s, "shop", full[limit.MoveTasks].By)
		time.Sleep(2 * time.Second)
		s.port.NoteLimits(&later)
		require.Equal(s, "billing", later[limit.MoveTasks].By)
	})
}

// fromHost is a pipe with the address of a host.
type fromHost struct {
	net.Conn
	host string
}

func (c fromHost) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.host)} }

func TestTheHostWithTheMostConnectionsIsNamed(t *testing.T) {
	withPort(t, Options{}, func(s *scene) {
		for host, n := range map[string]int{"127.0.0.1": 1, "127.0.0.2": 6} {
			for range n {
				ours, theirs := net.Pipe()
				defer ours.Close()
				s.l.accepted <- fromHost{theirs, host}
			}
		}
		synctest.Wait()
		s.port.waiting.Store(7)
		all := limit.Uses{limit.OpenFiles: {Used: 9, Max: 10}}
		s.port.NoteLimits(&all)
		require.True(s, all[limit.LongPolls].Reached())
		for _, k := range []limit.Kind{limit.APIConnections, limit.LongPolls, limit.OpenFiles} {
			require.Equal(s, "127.0.0.2", all[k].By, k)
		}
	})
}
