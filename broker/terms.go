package broker

import (
	"cmp"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// terms say how a client may publish. They can change while it is connected, so they are part
// of each result of an Attach, Publish or Commit.
type terms struct {
	chains bool   // the machine version has chained publishes
	burst  uint32 // most messages that the publish rates allow at once; 0: no limit
}

func (t terms) addTo(r *transport.Result) { r.Chains, r.Burst = t.chains, t.burst }

// chainsRecheck is how often a handle looks whether the machine version was raised. A look can
// wait for an entry that is being applied.
const chainsRecheck = int64(time.Second)

// chainSupport remembers whether a group has chained publishes. The connection's reader owns it.
type chainSupport struct {
	known     bool
	notBefore int64 // broker time of the next look
}

// check reports whether this node's state has chained publishes. Unless fresh is set, a "no"
// can be chainsRecheck old.
func (s *chainSupport) check(g Group, now int64, fresh bool) bool {
	if !s.known && (fresh || now >= s.notBefore) {
		g.View(func(v *fsm.View) { s.known = v.Version().ChainsPublishes() })
		s.notBefore = now + chainsRecheck
	}
	return s.known
}

// setTerms sets the terms of the current operation, which must have its handle.
func (in *intake) setTerms(fresh bool) {
	burst := in.c.rights.user.PublishRate
	if own := in.rate; own != nil {
		burst = min(own.bucket.Burst(), cmp.Or(burst, own.bucket.Burst()))
	}
	in.request.terms = terms{
		chains: in.handle.chains.check(in.handle.dispatcher.group, in.request.since, fresh),
		burst:  uint32(min(burst, api.MaxItems)),
	}
}
