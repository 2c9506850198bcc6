package cluster

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/transport"
)

func TestFailoverNeedsNoNameServer(t *testing.T) {
	for _, failsAfter := range []time.Duration{0, 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			var broken atomic.Bool
			s := newNodeSim(t, func(name string, o *NodeOptions) {
				o.PeerAddr = name + ".test:7700"
				o.LookupHost = func(ctx context.Context, host string) ([]string, error) {
					if broken.Load() {
						chans.Pause(ctx, failsAfter)
						return nil, errors.New("no name server")
					}
					return []string{strings.TrimSuffix(host, ".test")}, nil
				}
			})
			defer s.close()
			l := s.formed("a", "b", "c")
			broken.Store(true)
			began := time.Now()
			s.stop(l)
			_, err := propose(s.leader().Group(0), 1)
			require.NoError(t, err)
			require.Less(t, time.Since(began), 2*time.Second)
		})
	}
}

// onlyAt is a network in which all addresses but one are silent.
type onlyAt struct {
	transport.Network
	addr string
}

func (n onlyAt) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr != n.addr {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	near, _ := net.Pipe()
	return near, nil
}

func TestPeerIsFoundAtItsNewAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := make(chan []string, 1)
		h := &hostNames{ctx: t.Context(), last: map[string]*lookup{}, lookupHost: func(ctx context.Context, _ string) ([]string, error) {
			select {
			case ips := <-answers:
				return ips, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}}
		answer := func(ips ...string) { answers <- ips; synctest.Wait() }
		dial := func(at string) error {
			ctx, cancel := context.WithTimeout(t.Context(), probeTimeout)
			defer cancel()
			h.Network = onlyAt{addr: at + ":1"}
			_, err := h.Dial(ctx, "peer:1")
			return err
		}
		require.ErrorContains(t, dial("first"), "name server has not answered")
		answer("first")
		answer("second")
		require.NoError(t, dial("second"), "a quick answer counts at once")
		require.Error(t, dial("third"))
		answer("silent", "third")
		require.NoError(t, dial("third"), "a late answer serves the next dial")
		answer("third")

		go h.refresh(func() []string { return []string{"peer:1"} })
		answer("fourth")
		time.Sleep(2 * hostKeptFor)
		require.Empty(t, answers)
		require.NoError(t, dial("fourth"), "a peer is looked up without a dial")
	})
}
