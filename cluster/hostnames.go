package cluster

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/transport"
)

// An election needs new connections, and the machine that was lost may have had the name server too. So a
// node remembers the IP addresses of its peers, and uses them when a lookup is slow or fails. Every dial
// still looks the name up, and a late answer serves the next dial, so a peer with a new address is found.

const (
	lookupPatience = 50 * time.Millisecond  // for a known host; well below probeTimeout and an election timeout
	lookupEvery    = 10 * time.Second       // for peers that this node does not dial
	hostKeptFor    = time.Hour              // after the start of its last lookup
	nextIPAfter    = 100 * time.Millisecond // while the dial of a host's previous address has no result
)

// hostNames is a Network that remembers the addresses of host names.
type hostNames struct {
	transport.Network
	ctx        context.Context // ends the lookups
	lookupHost func(ctx context.Context, host string) ([]string, error)

	mu      sync.Mutex
	last    map[string]*lookup // by host
	running sync.WaitGroup
}

// lookup is one question to the name servers. All dials during it share its answer.
type lookup struct {
	began time.Time
	known []string // the last answer before it

	done chan struct{} // closed when ips and err are set
	ips  []string      // its answer, or known after an error
	err  error
}

// lookUp starts a lookup for the host of addr, or returns the running one. It returns nil if addr needs none.
func (h *hostNames) lookUp(addr string) *lookup {
	host, _, _ := net.SplitHostPort(addr) // the dial reports a bad address
	if _, err := netip.ParseAddr(host); err == nil || host == "" || h.lookupHost == nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ctx.Err() != nil {
		return nil
	}
	l := &lookup{began: time.Now(), done: make(chan struct{})}
	if last := h.last[host]; last != nil {
		select {
		case <-last.done:
			l.known = last.ips
		default:
			return last
		}
	}
	h.last[host] = l
	maps.DeleteFunc(h.last, func(_ string, x *lookup) bool { return l.began.Sub(x.began) > hostKeptFor })
	h.running.Go(func() {
		defer close(l.done)
		if l.ips, l.err = h.lookupHost(h.ctx, host); l.err != nil {
			l.ips = l.known
		}
	})
	return l
}

// refresh looks up the peers until h.ctx ends, because a follower may dial none of them before an election.
func (h *hostNames) refresh(peerAddrs func() []string) {
	for chans.Pause(h.ctx, lookupEvery) {
		for _, addr := range peerAddrs() {
			h.lookUp(addr)
		}
	}
	h.mu.Lock() // so that no lookup starts during the wait
	defer h.mu.Unlock()
	h.running.Wait()
}

// Dial implements transport.Network.
func (h *hostNames) Dial(ctx context.Context, addr string) (net.Conn, error) {
	l := h.lookUp(addr)
	if l == nil {
		return h.Network.Dial(ctx, addr)
	}
	var slow <-chan time.Time
	if len(l.known) > 0 {
		slow = time.After(lookupPatience - time.Since(l.began))
	}
	host, port, _ := net.SplitHostPort(addr)
	select {
	case <-slow:
		return h.dialAny(ctx, l.known, port)
	case <-l.done:
		if len(l.ips) == 0 {
			return nil, l.err
		}
		return h.dialAny(ctx, l.ips, port)
	case <-ctx.Done():
		return nil, &net.DNSError{Name: host, Err: "the name server has not answered", UnwrapErr: ctx.Err()}
	}
}

// dialAny returns the first connection to any of the addresses, or the error of the first address. The
// attempts overlap, so that a broken IPv6 does not hide a working IPv4.
func (h *hostNames) dialAny(ctx context.Context, ips []string, port string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	first, errs := make(chan net.Conn, 1), make([]error, len(ips))
	var dials sync.WaitGroup
	for i := 0; i < len(ips) && len(first) == 0; i++ {
		ended := make(chan struct{})
		dials.Go(func() {
			defer close(ended)
			var nc net.Conn
			if nc, errs[i] = h.Network.Dial(ctx, net.JoinHostPort(ips[i], port)); errs[i] != nil {
				return
			}
			select {
			case first <- nc:
				cancel()
			default:
				nc.Close()
			}
		})
		select {
		case <-ended:
		case <-time.After(nextIPAfter):
		}
	}
	dials.Wait()
	if len(first) == 0 {
		return nil, cmp.Or(errs...)
	}
	return <-first, nil
}
