package rabbitmq

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/table"
)

// A policy of RabbitMQ gives settings to the queues or exchanges of a virtual host whose names match its
// regular expression. An export has ordinary policies in the list "policies", and operator policies among
// the "parameters". This file reads both into Definitions.Extras, with a note for each part that FerryMQ
// lacks. They are read before the queues and exchanges, for which choose then finds the matching policies.

// policyEntry is a policy in the file, or the value of an operator policy.
type policyEntry struct {
	named
	Pattern    *string    `json:"pattern"` // nil if it is missing; an empty pattern is valid
	ApplyTo    string     `json:"apply-to"`
	Priority   float64    `json:"priority"`
	Definition policyKeys `json:"definition"`
}

// policyKeys is the definition of a policy. rabbitmqctl writes that of an operator policy as a list of pairs.
type policyKeys struct{ value table.Table }

func (k *policyKeys) UnmarshalJSON(text []byte) (err error) {
	var pairs [][2]json.RawMessage
	if json.Unmarshal(text, &pairs) == nil {
		entries := make([]string, len(pairs))
		for i, pair := range pairs {
			entries[i] = string(pair[0]) + ":" + string(pair[1])
		}
		text = []byte("{" + strings.Join(entries, ",") + "}")
	}
	k.value, err = table.FromJSON(text)
	return err
}

func (r *reader) readPolicies() {
	if r.sections["policies"].key != "" {
		r.Extras.Policies = []access.Policy{} // not nil: the file has the list, even if it is empty
	}
	each(r, "policies", func(line int, e policyEntry) { r.readPolicy(line, e, false) })
	each(r, "parameters", func(line int, p struct {
		named
		Component string          `json:"component"`
		Value     json.RawMessage `json:"value"`
	}) {
		var e policyEntry
		if p.Component != "operator_policy" {
			r.leaveOut(line, noCounterpart, r.describe("parameter "+quote(p.Component)+" named", p.named))
		} else if r.decode(r.describe("operator policy", p.named), item{line, p.Value}, &e) {
			e.named = p.named
			r.readPolicy(line, e, true)
		}
	})
}

// readPolicy adds a policy to r.Extras, or else a note or a mistake.
func (r *reader) readPolicy(line int, e policyEntry, operator bool) {
	subject := r.describe("policy", e.named)
	if operator {
		subject = "operator " + subject
	}
	switch _, err := vhost.Parse(r.vhostOf(e.named)); {
	case err != nil:
		r.leaveOut(line, err.Error(), subject)
	case policy.ApplyTo[e.ApplyTo] == nil:
		r.leaveOut(line, "apply-to "+quote(e.ApplyTo)+" is unknown", subject)
	case e.Pattern == nil:
		r.failf(line, "%s: pattern: it is missing", subject)
	case len(r.Extras.Policies) == access.MaxPolicies:
		r.failf(line, "%s: a cluster has at most %d policies", subject, access.MaxPolicies)
	// take reserves the memory of the compiled pattern. If it refuses, the caller of Read reports that.
	case r.take(policy.CompiledBytes * len(*e.Pattern)):
		p := access.Policy{Vhost: r.vhostOf(e.named), Name: e.Name, Operator: operator, Pattern: *e.Pattern, ApplyTo: e.ApplyTo,
			Priority: int(e.Priority), Definition: []byte(r.readKeys(line, subject, e.Definition.value).String())}
		if !r.refused(line, subject, declaration.CheckPolicy(p)) {
			r.listVhost(line, p.Vhost)
			r.Extras.SetPolicy(p)
		}
	}
}

// readKeys returns the keys of a policy's definition that a cluster stores, and notes those without an
// effect. Some of these are stored too, because they still decide which queues the policy fits.
func (r *reader) readKeys(line int, subject string, given table.Table) (kept table.Table) {
	for name, v := range given.All() {
		key := string(name)
		switch text, _ := v.Text(); {
		case key == policy.Overflow && text == "reject-publish-dlx":
			r.note(line, "reject-publish-dlx becomes reject-publish, so refused messages are not dead-lettered", subject)
			v = table.Text("reject-publish") // the default would drop confirmed messages
		case strings.HasPrefix(key, "ha-"): // RabbitMQ's keys for mirrored queues
			r.leaveOut(line, "every queue is replicated", quote(key)+" of "+subject)
		case !policy.HasEffect(key):
			r.leaveOut(line, noEffect, quote(key)+" of "+subject)
		}
		if policy.Known(key) {
			kept = kept.With(key, v)
		}
	}
	return kept
}

// choose returns the policies that apply to a queue or exchange. A regular expression can be very slow, so
// all of them share one time limit. When that is over, choose adds a mistake, and from then on returns no
// policies.
func (r *reader) choose(line int, x declaration.Resource, ofType string) policy.Choice {
	if r.tooSlow {
		return policy.Choice{}
	}
	c, err := policy.ChooseUntil(r.matchUntil, &r.Extras, x.Vhost, ofType, x.Name)
	if err != nil {
		r.tooSlow = true
		r.failf(line, "%v, or export one vhost at a time", err)
	} else if c.Tied != "" {
		// Two policies match with the same priority, and the first by name is taken.
		r.note(line, fmt.Sprintf("policy %s is taken, though policy %s has the same priority", quote(c.Policy), quote(c.Tied)),
			r.describe(string(x.Kind), named{x.Name, string(x.Vhost)}))
	}
	return c
}
