package feed

import (
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// Succession finds the dead-letter exchanges and alternates of policies whose owners are no administrators
// any more. They pass to the built-in administrator. It matches no pattern, because that can time out.
type Succession struct {
	old, next *access.Rules
	named     map[policyValue]bool
}

// policyValue is a text in the definition of a policy. The author "" stands for any.
type policyValue struct{ vhost, key, text, author string }

// NewSuccession returns the succession for a change of users. If old is nil, it concerns the authors of
// policies who were removed or demoted at any time.
func NewSuccession(old, next *access.Rules, policies []access.Policy) *Succession {
	s := &Succession{old, next, map[policyValue]bool{}}
	for _, p := range policies {
		v := vhost.Name(p.Vhost)
		values, _ := table.FromJSON(p.Definition) // an invalid one names nothing
		for _, key := range []string{policy.DeadExchange, policy.DeadKey, policy.Alternate} {
			value, _ := values.Get(key)
			text, ok := value.Text()
			if !ok {
				continue
			}
			if key != policy.DeadKey {
				text = v.Map(text)
			}
			s.named[policyValue{v.Prefix(), key, text, ""}] = true
			s.named[policyValue{v.Prefix(), key, text, p.Owner}] = true
		}
	}
	return s
}

// Passes reports whether a feed passes to the built-in administrator. declaration is the label
// vhost.DeclarationLabel of its queue or exchange.
func (s *Succession) Passes(f Feed, owner, declaration string) bool {
	a, _ := f.(Alternate)
	_, standard := api.StandardExchange(a.Exchange) // it follows policies without a declaration
	if owner == "" || (declaration == "" && !standard) || s.next.PolicyOwner(owner) == owner || (s.old != nil && s.old.PolicyOwner(owner) != owner) {
		return false
	}
	author := ""
	if s.old == nil {
		author = owner
	}
	fromPolicy := func(name, key, text, author string) bool {
		return s.named[policyValue{vhost.Of(name).Prefix(), key, text, author}] && !strings.Contains(declaration, `"`+policy.Argument(key)+`":`)
	}
	switch f := f.(type) {
	case Alternate:
		return fromPolicy(f.Exchange, policy.Alternate, f.To, author)
	case Target:
		r := f.Route
		if !r.Set || !fromPolicy(f.Queue, policy.DeadExchange, r.Exchange, author) {
			return false
		}
		if r.HasKey {
			return fromPolicy(f.Queue, policy.DeadKey, r.Key, "")
		}
		return r.Exchange != "" || s.old != nil // a demoted author may have declared the queue with its own rights
	}
	return false
}
