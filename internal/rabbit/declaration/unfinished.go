package declaration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the leader's part of a change of policies. The leader makes the updates that cannot cost messages
// (harmless.go), and counts the others, which wait for a command.

// Unfinished has the changes of policies whose clients may have been interrupted, or may still run.
type Unfinished struct {
	Changes []api.PolicyChange
	// Check returns an error once the policies have changed again, or another node is to finish the changes.
	Check func() error
}

// Rest describes the updates that Finish has not made.
type Rest struct {
	Queues, Exchanges int   // that wait for a command
	Refused           error // the first refusal that a repetition would get again
}

// Finish makes the harmless updates of the queues and exchanges that a changed policy matches. After an error,
// call it again. A queue, vhost or shard that fails holds up no other.
func (f Unfinished) Finish(ctx context.Context, conn *client.Conn) (Rest, error) {
	x, err := conn.Extras(ctx)
	if err != nil {
		return Rest{}, err
	}
	version, err := MachineVersion(ctx, conn)
	if err != nil {
		return Rest{}, err
	}
	p := &pass{conn: conn, x: &x, former: newFormer(&x, f.Changes), version: version, check: f.Check}
	p.running.SetLimit(concurrency)
	vhosts := map[vhost.Name]bool{}
	for _, c := range p.former.unfinished {
		for _, changed := range c.policies {
			vhosts[vhost.Name(changed.Vhost)] = true
		}
	}
	for v := range vhosts {
		var withoutQueues, withoutExchanges []string
		err = cmp.Or(err, p.queues(ctx, v, client.MissingShards(&withoutQueues)), p.exchanges(ctx, v, client.MissingShards(&withoutExchanges)))
		if missing := slices.Concat(withoutQueues, withoutExchanges); len(missing) > 0 {
			slices.Sort(missing)
			err = cmp.Or(err, fmt.Errorf("no answer from shard %s", strings.Join(slices.Compact(missing), ", ")))
		}
	}
	err = cmp.Or(p.running.Wait(), err)
	return p.rest, err
}

// pass is one call of Finish.
type pass struct {
	conn    *client.Conn
	x       *access.Extras
	former  Former
	version int
	check   func() error

	running errgroup.Group
	refusal sync.Once // sets rest.Refused
	rest    Rest
}

func (p *pass) queues(ctx context.Context, v vhost.Name, partial client.ReadOption) error {
	none := &access.Extras{}
	return eachSelected(ctx, p.conn, v.Prefix(), v.Has, outdated(p.x, none, p.version), func(info *client.QueueInfo, labels map[string]string) error {
		if !p.former.isUnfinished(info.Name, labels, false) {
			return nil
		}
		c, err := policy.ForLabels(p.x, info.Name, labels, false)
		if err != nil {
			return errPolicy(KindQueue, info.Name, labels, err)
		}
		q := *settings.Of(info)
		q.Labels = labels
		u := choiceUpdate(c, p.x, none, info, labels, p.version)
		if u == nil {
			return nil
		}
		if !harms(&q, &u.Queue) {
			p.start(func() error { return u.Run(ctx, p.conn) })
			return nil
		}
		p.rest.Queues++
		part := harmlessPart(info.Name, q, c, p.version)
		if part.SameKeys(PolicyOf(labels)) {
			return nil
		}
		u = choiceUpdate(part, none, none, info, labels, p.version)
		p.start(func() error { return p.runPart(ctx, u, labels) })
		return nil
	}, partial)
}

// runPart makes a part of an update, unless a client has updated the queue since it was listed with these labels.
// The part would give it a label with former keys again.
func (p *pass) runPart(ctx context.Context, u *Update, listed map[string]string) error {
	if u == nil {
		return nil
	}
	switch now, err := p.conn.QueueLabels(ctx, u.Native); {
	case errors.Is(err, client.ErrNotFound):
		return nil
	case err != nil || now[vhost.DeclarationLabel] != listed[vhost.DeclarationLabel]:
		return err
	}
	return u.Run(ctx, p.conn)
}

func (p *pass) exchanges(ctx context.Context, v vhost.Name, partial client.ReadOption) error {
	for e, err := range p.conn.Exchanges(ctx, v.Prefix(), partial) {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		// A standard exchange may lack its alternate for good (Alternates.Skip), or because an older client has set
		// the policy. Differences warns of both.
		if !v.Has(e.Name) || (e.Standard && e.Alternate == "") {
			continue
		}
		switch u, err := exchangeUpdate(p.former, p.x, e); {
		case (u == nil && err == nil) || !p.former.isUnfinished(e.Name, e.Labels, true):
		case err != nil:
			return err
		case u.Exchange.Alternate != e.Alternate:
			p.rest.Exchanges++
		default: // only the owner changes
			p.start(func() error { return u.Run(ctx, p.conn) })
		}
	}
	return nil
}

// start runs an update in the background.
func (p *pass) start(update func() error) {
	p.running.Go(func() error {
		if err := p.check(); err != nil {
			return err
		}
		err := update()
		if errors.Is(err, client.ErrOtherShard) || errors.Is(err, client.ErrInvalid) || errors.Is(err, client.ErrTooLarge) {
			p.refusal.Do(func() { p.rest.Refused = err })
			return nil
		}
		return err
	})
}
