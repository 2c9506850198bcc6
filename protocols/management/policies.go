package management

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/access"
)

// policyKind serves the routes for ordinary policies, or those for operator policies.
type policyKind struct{ operator bool }

var policies, operatorPolicies = policyKind{}, policyKind{operator: true}

type policyBody struct {
	Vhost      string          `json:"vhost"`
	Name       string          `json:"name"`
	Pattern    *string         `json:"pattern"`
	ApplyTo    string          `json:"apply-to"`
	Priority   int             `json:"priority"`
	Definition json.RawMessage `json:"definition"`
}

// find returns the policies that the path names.
func (k policyKind) find(c *call) (found []policyBody, _ error) {
	x, err := c.conn.Extras(c.Context())
	for _, p := range x.Policies {
		if p.Operator == k.operator && (c.vhost == "" || c.vhost.Is(p.Vhost)) && cmp.Or(c.path["name"], p.Name) == p.Name {
			found = append(found, policyBody{p.Vhost, p.Name, &p.Pattern, cmp.Or(p.ApplyTo, "all"), p.Priority, p.Definition})
		}
	}
	return found, err
}

func (k policyKind) add(l *list) error {
	found, err := k.find(l.call)
	for i := 0; i < len(found) && err == nil; i++ {
		err = l.add(found[i].Name, func() any { return found[i] })
	}
	return err
}

func (k policyKind) show(c *call) error {
	found, err := k.find(c)
	if len(found) == 0 {
		return cmp.Or[error](err, errNotFound)
	}
	return c.answer(found[0], err)
}

func (k policyKind) put(c *call) error {
	var b policyBody
	if err := c.readBody(&b); err != nil {
		return err
	}
	if b.Pattern == nil || b.Definition == nil { // the empty pattern matches every queue
		return door.Invalid("a policy needs a pattern and a definition")
	}
	c.Detach()
	found, err := k.find(c)
	if err != nil {
		return err
	}
	p := access.Policy{Vhost: string(c.vhost), Name: c.path["name"],
		Operator: k.operator, Pattern: *b.Pattern, ApplyTo: b.ApplyTo, Priority: b.Priority, Definition: asObject(b.Definition)}
	if declaration.CheckPolicy(p) == nil {
		c.warnOfLosses(p, func(x *access.Extras) { x.SetPolicy(p) })
	}
	if err := declaration.SetPolicy(c.Context(), c.conn, p); err != nil {
		return err
	}
	isSet := func(o access.Policy) bool { return o.Vhost == p.Vhost && o.Name == p.Name && o.Operator == p.Operator }
	for _, warning := range declaration.TimeoutWarnings(c.Context(), c.conn, isSet) {
		c.o.Logger.Warn("a key of a policy has no effect", "vhost", p.Vhost, "why", warning)
	}
	c.warnOfQueues()
	return c.done(len(found) == 0, nil)
}

func (k policyKind) delete(c *call) error {
	c.Detach()
	p := access.Policy{Vhost: string(c.vhost), Name: c.path["name"], Operator: k.operator}
	c.warnOfLosses(p, func(x *access.Extras) { declaration.RemovePolicy(x, p) })
	if err := declaration.DeletePolicy(c.Context(), c.conn, p); err != nil {
		return err
	}
	c.warnOfQueues()
	return c.done(false, nil)
}

// warnOfQueues logs the queues that have not got a change of policies, because they are not empty, and those
// whose length limit a policy defeats.
func (c *call) warnOfQueues() {
	ctx, cancel := context.WithTimeout(c.Context(), lossesTime)
	defer cancel()
	if skipped, _ := declaration.Skipped(ctx, c.conn, c.vhost); len(skipped) > 0 { // the change is made
		c.o.Logger.Warn("a change of a policy has skipped queues that are not empty", "vhost", string(c.vhost), "policy", c.path["name"],
			"count", len(skipped), "queues", strings.Join(skipped[:min(len(skipped), lossesLogged)], "; "))
	}
	if skipped, _ := declaration.SkippedAlternates(ctx, c.conn, c.vhost); len(skipped) > 0 {
		c.o.Logger.Warn("a change of a policy has skipped standard exchanges", "vhost", string(c.vhost), "policy", c.path["name"], "exchanges", skipped[0])
	}
	if unbounded, _ := declaration.Unbounded(ctx, c.conn, c.vhost); len(unbounded) > 0 {
		c.o.Logger.Warn("a policy defeats a length limit", "vhost", string(c.vhost), "why", unbounded[0])
	}
}

// Limits of warnOfLosses and warnOfQueues.
const (
	lossesTime   = 2 * time.Second
	lossesLogged = 10
)

// warnOfLosses logs the messages that a change of p deletes, and the policies that it overlaps.
// RabbitMQ's answer has no place for that.
func (c *call) warnOfLosses(p access.Policy, change func(*access.Extras)) {
	ctx, cancel := context.WithTimeout(c.Context(), lossesTime)
	defer cancel()
	if id, err := c.conn.Identity(ctx); err != nil || id.Rights == nil || !id.Rights.Admin {
		return // the change is refused
	}
	effects, _ := declaration.Preview(ctx, c.conn, p, change) // an error must not keep a policy from being repaired
	if queues := effects.StillExpiring; len(queues) > 0 {
		c.o.Logger.Warn("waiting messages keep the TTL of a former policy", "vhost", string(c.vhost), "policy", c.path["name"],
			"count", len(queues), "queues", strings.Join(queues[:min(len(queues), lossesLogged)], "; "))
	}
	if losses := effects.Losses; len(losses) > 0 {
		c.o.Logger.Warn("a change of a policy deletes messages", "vhost", string(c.vhost), "policy", c.path["name"],
			"count", len(losses), "losses", strings.Join(losses[:min(len(losses), lossesLogged)], "; "))
	}
	if p.Definition == nil { // it is deleted
		return
	}
	if overlaps, _ := declaration.Overlaps(ctx, c.conn, p); len(overlaps) > 0 {
		c.o.Logger.Warn("several policies match the same queues", "vhost", p.Vhost, "policy", p.Name,
			"overlaps", strings.Join(overlaps[:min(len(overlaps), lossesLogged)], "; "))
	}
}
