package server

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/route"
)

// The time between two looks for unfinished changes of policies. It grows while they fail.
const (
	policiesEvery    = 2 * time.Second
	policiesEveryMax = 16 * time.Second
)

var errSuperseded = errors.New("the policies or the leader have changed")

// watchPolicies finishes the changes of policies while this node leads main, until ctx ends. It begins when it
// sees a change for the second time. By then the client has usually made all updates itself.
func (s *Supervisor) watchPolicies(ctx context.Context) {
	var seen uint64
	for pause := policiesEvery; ctx.Err() == nil; sleep(ctx, pause) {
		var err error
		if changes := s.unfinishedPolicies(); len(changes) > 0 {
			if changes[0].Revision <= seen {
				err = s.finishPolicies(ctx, changes)
			}
			seen = lastRevision(changes)
		}
		if err == nil || errors.Is(err, errSuperseded) || ctx.Err() != nil {
			pause = policiesEvery
			continue
		}
		pause = min(2*pause, policiesEveryMax)
		s.log.Warn("a change of policies has not reached all queues and exchanges yet", "error", err, "retry_in", pause)
	}
}

func lastRevision(changes []fsm.PolicyChange) uint64 {
	if len(changes) == 0 {
		return 0
	}
	return changes[len(changes)-1].Revision
}

// unfinishedPolicies returns the changes that this node is to finish.
func (s *Supervisor) unfinishedPolicies() (changes []fsm.PolicyChange) {
	_ = s.check(func(n *node) error { // there is no node during a rebuild
		if g := n.cluster.Group(route.Main); g != nil {
			if _, leads := g.Leader(); leads {
				g.View(func(v fsm.View) { changes = v.UnfinishedPolicies() })
			}
		}
		if len(changes) > 0 && n.broker.Rules().Revision() < lastRevision(changes) { // its clients still get the former policies
			changes = nil
		}
		return nil
	})
	return changes
}

// finishPolicies makes the updates that changes lack, in all shards, and then marks the changes as done.
func (s *Supervisor) finishPolicies(ctx context.Context, changes []fsm.PolicyChange) error {
	b, err := s.runningBroker()
	if err != nil {
		return err
	}
	conn, err := httpAccess{s.conf, s.runningBroker}.connect(ctx, access.Principal{User: access.AdminUser},
		broker.ProtocolTCP, s.conf.Advertise, client.WithName("policies"))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	changed, own := map[vhost.Name][]access.Policy{}, map[string]bool{}
	for _, c := range changes {
		for _, p := range c.Policies() {
			changed[vhost.Name(p.Vhost)] = append(changed[vhost.Name(p.Vhost)], p)
		}
		for _, name := range c.OwnAlternates {
			own[name] = true
		}
	}
	check := func() error {
		if lastRevision(s.unfinishedPolicies()) != lastRevision(changes) {
			return errSuperseded
		}
		return nil
	}
	for v, policies := range changed { // a vhost that fails holds up no other
		refused, failed := declaration.Unfinished{Vhost: v, Changed: policies, OwnAlternates: own, AllOwn: own[command.AllExchanges], Check: check}.Finish(ctx, conn)
		if refused != nil {
			s.log.Warn("a queue or exchange cannot get its policy: correct the policy, and see ferry policy list", "vhost", string(v), "error", refused)
		}
		err = cmp.Or(err, failed)
	}
	if err = cmp.Or(check(), err); err == nil {
		b.Propose(route.Main, &command.PoliciesDone{Revision: lastRevision(changes)}) // if it is lost, the next pass repeats it
	}
	return err
}
