package rabbitmq

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dlclark/regexp2/v2"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// RabbitMQ's rules, which this file follows:
//
//  1. Of the policies whose pattern and apply-to fit, only the one with the highest priority counts.
//  2. A policy does not fit a queue at all if it has a key that the type of the queue lacks.
//  3. An operator policy is chosen in the same way. Its keys limit or replace those of the policy.
//  4. Between a policy and an argument, the lower limit wins, and otherwise the argument. Only the
//     overflow of a quorum queue is that of the policy.

const (
	maxPatternBytes = 16 << 10
	// Patterns are PCRE, so they can take any time. This bounds one match.
	maxTimeOfMatch = 2 * time.Second
	// compiledBytes is the memory that a pattern takes for each of its bytes.
	compiledBytes = 300
)

// Keys of policies.
const (
	keyOverflow      = "overflow"
	keyDeliveryLimit = "delivery-limit"
	keyAlternate     = "alternate-exchange"
)

// queueKeys are the keys that become settings of a queue. Each is the argument with "x-" in front.
var queueKeys = []string{"message-ttl", "expires", "max-length", "max-length-bytes", keyOverflow, keyDeliveryLimit,
	"dead-letter-exchange", "dead-letter-routing-key", "dead-letter-strategy"}

func argumentOf(key string) string {
	if key == keyAlternate {
		return key
	}
	return "x-" + key
}

// lackedKeys are the keys that a type of queue lacks, in the versions from since and before until.
var lackedKeys = []struct {
	queueType    string
	since, until version
	keys         []string
}{
	{typeClassic, 309, newest + 1, []string{"max-age", "stream-max-segment-size-bytes", "initial-cluster-size"}},
	{typeClassic, 309, 400, []string{"queue-leader-locator"}},
	{typeClassic, 310, newest + 1, []string{keyDeliveryLimit, "dead-letter-strategy", "target-group-size"}},
	{typeClassic, 400, newest + 1, []string{"max-in-memory-length", "max-in-memory-bytes"}},
	{typeQuorum, 0, 310, []string{"message-ttl"}},
	{typeQuorum, 0, newest + 1, []string{"max-priority", "queue-mode", "queue-master-locator", "ha-mode", "ha-params", "ha-sync-mode",
		"ha-promote-on-shutdown", "ha-promote-on-failure", "max-age", "stream-max-segment-size-bytes", "initial-cluster-size"}},
}

// policyEntry is a policy in the file, or the value of an operator policy.
type policyEntry struct {
	named
	Pattern    *string    `json:"pattern"`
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

type policy struct {
	line     int
	subject  string
	pattern  *regexp2.Regexp
	priority float64
	fits     []string    // typeExchange, and types of queues
	values   table.Table // of the keys that become settings
	used     bool
}

// typeExchange stands for exchanges beside the types of queues.
const typeExchange = "exchange"

var applyTo = map[string][]string{
	"all": {typeExchange, typeClassic, typeQuorum}, "exchanges": {typeExchange}, "queues": {typeClassic, typeQuorum},
	"classic_queues": {typeClassic}, "quorum_queues": {typeQuorum}, "streams": {},
}

func (r *reader) readPolicies() {
	each(r, "policies", func(line int, e policyEntry) { r.readPolicy(line, "policy", e, r.policies) })
	each(r, "parameters", func(line int, p struct {
		named
		Component string          `json:"component"`
		Value     json.RawMessage `json:"value"`
	}) {
		const kind = "operator policy"
		var e policyEntry
		if p.Component != "operator_policy" {
			r.leaveOut(line, noCounterpart, r.describe("parameter "+quote(p.Component)+" named", p.named))
		} else if r.decode(r.describe(kind, p.named), item{line, p.Value}, &e) {
			e.named = p.named
			r.readPolicy(line, kind, e, r.operatorPolicies)
		}
	})
	for _, byVhost := range []map[string][]*policy{r.policies, r.operatorPolicies} {
		for _, all := range byVhost {
			slices.SortStableFunc(all, func(a, b *policy) int { return cmp.Compare(b.priority, a.priority) })
		}
	}
}

func (r *reader) readPolicy(line int, kind string, e policyEntry, into map[string][]*policy) {
	p := &policy{line: line, subject: r.describe(kind, e.named), priority: e.Priority}
	types, known := applyTo[cmp.Or(e.ApplyTo, "all")]
	if !known {
		r.leaveOut(line, "apply-to "+quote(e.ApplyTo)+" is unknown", p.subject)
		return
	}
	if r.tooSlow || e.Pattern != nil && !r.take(compiledBytes*len(*e.Pattern)) {
		return
	}
	var err error
	if p.pattern, err = compile(e.Pattern); err != nil {
		r.failf(line, "%s: pattern: %v", p.subject, err)
		return
	}
	r.checkTime(p, false)
	p.fits = slices.DeleteFunc(slices.Clone(types), func(t string) bool { return r.lacksKey(t, e.Definition.value) })
	for key, v := range e.Definition.value.All() {
		r.readKey(p, string(key), v)
	}
	into[r.vhostOf(e.named)], r.allPolicies = append(into[r.vhostOf(e.named)], p), append(r.allPolicies, p)
}

func (r *reader) lacksKey(queueType string, definition table.Table) bool {
	has := func(key string) bool { _, ok := definition.Get(key); return ok }
	for _, l := range lackedKeys {
		if l.queueType == queueType && l.since <= r.version && r.version < l.until && slices.ContainsFunc(l.keys, has) {
			return true
		}
	}
	return false
}

func (r *reader) readKey(p *policy, key string, v table.Value) {
	subject := quote(key) + " of " + p.subject
	if text, _ := v.Text(); key == keyOverflow && text == "reject-publish-dlx" {
		r.note(p.line, "reject-publish-dlx becomes reject-publish, so refused messages are not dead-lettered", p.subject)
		v = table.Text("reject-publish") // the default would drop confirmed messages
	}
	switch {
	case strings.HasPrefix(key, "ha-"):
		r.leaveOut(p.line, "every queue is replicated", subject)
	case key != keyAlternate && !slices.Contains(queueKeys, key):
		r.leaveOut(p.line, noEffect, subject)
	default:
		if err := declaration.CheckArgument(argumentOf(key), v); err != nil {
			r.failf(p.line, "%s: %s: %v", p.subject, key, err)
		} else {
			p.values = p.values.Without(key).With(key, v)
		}
	}
}

func compile(pattern *string) (*regexp2.Regexp, error) {
	switch {
	case pattern == nil:
		return nil, errors.New("it is missing")
	case len(*pattern) > maxPatternBytes:
		return nil, fmt.Errorf("it has more than %d bytes", maxPatternBytes)
	}
	re, err := regexp2.Compile(string(bytesAsRunes(*pattern)), regexp2.RE2) // which limits \w and \d to ASCII
	if err == nil {
		re.MatchTimeout = maxTimeOfMatch
	}
	return re, err
}

// bytesAsRunes makes a character of each byte, because RabbitMQ matches bytes.
func bytesAsRunes(text string) []rune {
	runes := make([]rune, len(text))
	for i := range runes {
		runes[i] = rune(text[i])
	}
	return runes
}

// choose returns the values of the policy that counts for a queue or exchange. all is ordered by priority.
func (r *reader) choose(all []*policy, ofType, name, subject string) table.Table {
	var chosen *policy
	runes := bytesAsRunes(name)
	for _, p := range all {
		if r.tooSlow || chosen != nil && p.priority < chosen.priority {
			break
		}
		if !r.matches(p, ofType, runes) {
			continue
		}
		if chosen != nil {
			r.note(chosen.line, fmt.Sprintf("%s is taken, though %s has the same priority", chosen.subject, p.subject), subject)
			break
		}
		chosen = p
	}
	if chosen == nil {
		return nil
	}
	chosen.used = true
	return chosen.values
}

func (r *reader) matches(p *policy, ofType string, name []rune) (ok bool) {
	var err error
	if slices.Contains(p.fits, ofType) {
		ok, err = p.pattern.MatchRunes(name)
	}
	r.checkTime(p, err != nil)
	return ok
}

// checkTime gives up all patterns once their time is over, or that of one match.
func (r *reader) checkTime(p *policy, timedOut bool) {
	if r.tooSlow = timedOut || time.Now().After(r.matchUntil); r.tooSlow {
		r.failf(p.line, "%s: matching the patterns takes too long: simplify them, or export one vhost at a time", p.subject)
	}
}

// withPolicies returns the declaration of a queue with the values that its policies give it.
func (r *reader) withPolicies(d declaration.Declaration, n named, queueType string) declaration.Declaration {
	host, subject := r.vhostOf(n), r.describe("queue", n)
	ordinary, operator := r.choose(r.policies[host], queueType, n.Name, subject), r.choose(r.operatorPolicies[host], queueType, n.Name, subject)
	for _, key := range queueKeys {
		first, _ := operator.Get(key)
		second, _ := ordinary.Get(key)
		byPolicy := resolve(first, second)
		if byPolicy.Type == 0 || key == keyDeliveryLimit && queueType != typeQuorum {
			continue
		}
		if own, _ := d.Argument(argumentOf(key)); key != keyOverflow || queueType != typeQuorum {
			byPolicy = resolve(own, byPolicy)
		}
		d = d.Override(argumentOf(key), byPolicy)
	}
	return d
}

// resolve returns the lower of two limits, where a negative one is none. Of other values it returns the
// first that is given.
func resolve(first, second table.Value) table.Value {
	a, isLimit := first.Int()
	b, hasSecond := second.Int()
	if first.Type == 0 || isLimit && hasSecond && b >= 0 && (a < 0 || b < a) {
		return second
	}
	return first
}

// withExchangePolicy returns the declaration of an exchange with the alternate of its policy.
func (r *reader) withExchangePolicy(d declaration.Declaration, n named) declaration.Declaration {
	v, _ := r.choose(r.policies[r.vhostOf(n)], typeExchange, n.Name, r.describe("exchange", n)).Get(keyAlternate)
	alternate, given := v.Text()
	if _, own := d.Argument(keyAlternate); given && !own && alternate != n.Name {
		return d.Override(keyAlternate, v)
	}
	return d
}

// notePolicies says where the policies with settings do not reach.
func (r *reader) notePolicies() {
	for _, p := range r.allPolicies {
		switch {
		case len(p.values) == 0:
		case p.used:
			r.note(p.line, "applied to the queues and exchanges of the file, but not to those that programs declare later", p.subject)
		default:
			r.leaveOut(p.line, "it counts for no queue or exchange of the file", p.subject)
		}
		if _, ok := p.values.Get(keyAlternate); ok && r.fitsStandardExchange(p) {
			r.leaveOut(p.line, "the exchanges amq.* cannot have an alternate", "a part of "+p.subject)
		}
	}
}

func (r *reader) fitsStandardExchange(p *policy) bool {
	return slices.ContainsFunc(api.StandardExchanges(), func(name string) bool {
		return !r.tooSlow && r.matches(p, typeExchange, bytesAsRunes(name))
	})
}
