package link

import (
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// refusedLasts is how long a refused node counts as running. It is dialed, or dials, more often than that.
const refusedLasts = 3 * redialMax

// refusal is the last handshake with a node whose build is too old.
type refusal struct {
	hello transport.PeerHello
	at    time.Time
}

// checkBuild refuses a node that is older than the last release, and logs that once for each of its processes.
func (p *Peers) checkBuild(h transport.PeerHello) error {
	if h.MachineVersion >= api.VersionServed {
		return nil
	}
	err := fmt.Errorf("node %s runs build %q, which is too old to run beside node %s: stop all nodes and then upgrade them, or upgrade to %s first",
		h.Node, h.Build, p.opts.Node, api.ReleaseServed)
	if x := p.find(h.Node); x != nil {
		if last := x.refused.Swap(&refusal{h, time.Now()}); last == nil || last.hello.Boot != h.Boot {
			p.opts.Logger.Error("refused a link", "peer", h.Node, "error", err)
		}
	}
	return err
}

// HelloOf returns the PeerHello of a node that has a link, or was just refused for its build. Otherwise it returns nil.
func (p *Peers) HelloOf(node string) *transport.PeerHello {
	x := p.find(node)
	if x == nil {
		return nil
	}
	if l := x.current(); l != nil {
		return l.Hello()
	}
	if r := x.refused.Load(); r != nil && time.Since(r.at) < refusedLasts {
		return &r.hello
	}
	return nil
}
