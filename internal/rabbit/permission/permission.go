// Package permission translates RabbitMQ's permissions, tags, limits and passwords into those of package access,
// for the import and the management API. A user never gets more than in RabbitMQ. The package decides on no
// request, and does no I/O.
//
// Start at Grant. expression.go reads regular expressions, and account.go shows and changes existing users.
package permission

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Reasons why an expression gives fewer rights than in RabbitMQ.
const (
	NoPattern  = `only ^name$ and ^prefix are translated, with | between them and \. for a dot, and a prefix has only A-Z a-z 0-9 _ - .`
	Underscore = "a prefix with _ covers no name that has characters besides A-Z a-z 0-9 _ - ."
)

// Loss is an expression that gives fewer rights than in RabbitMQ.
type Loss struct{ Why, Key, Expression string }

// Grant adds the rights of a permission to a user. RabbitMQ checks:
//
//	configure  to declare and delete
//	write      to publish to an exchange, and on the destination of a binding; amq.default reaches every queue
//	read       to consume and purge, and on the source of a binding
func Grant(u *access.User, p access.Permission) (losses []Loss) {
	v := vhost.Name(p.Vhost)
	of := func(key, expression string) Names {
		g := Translate(expression, v, u.Name, true)
		if g.Narrower {
			losses = append(losses, Loss{NoPattern, key, expression})
		} else if g.underscore {
			losses = append(losses, Loss{Underscore, key, expression})
		}
		return g
	}
	var got access.User
	give := func(list *[]string, verb access.Verb, patterns ...string) {
		for _, pattern := range patterns {
			if !got.MayAll(verb, pattern) {
				*list = append(*list, verb.Entry(pattern))
			}
		}
	}
	configure, write, read := of("configure", p.Configure), of("write", p.Write), of("read", p.Read)
	give(&got.Consume, access.Consume, read.Patterns...)
	if write.ToDefault {
		give(&got.Publish, access.Publish, write.Patterns...)
		give(&got.Publish, access.ToQueue, Everything(v))
	}
	give(&got.Publish, access.ToExchange, write.Patterns...)
	for _, pattern := range configure.Patterns {
		if got.MayAll(access.Consume, pattern) {
			give(&got.Manage, access.Manage, pattern)
		}
	}
	give(&got.Manage, access.Declare, configure.Patterns...)
	give(&got.Manage, access.Purge, read.Patterns...)
	if len(read.Patterns) > 0 {
		give(&got.Manage, access.Bind, write.Patterns...)
	}
	for i, list := range u.Lists() {
		*list = Union(*list, *got.Lists()[i])
	}
	return losses
}

// Union returns the entries of two lists in order, each once.
func Union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// Administrator is the tag that can give the right admin.
const Administrator = "administrator"

// CleanTags returns tags without the spaces around them, and without empty ones.
func CleanTags(tags []string) (clean []string) {
	for _, tag := range tags {
		if tag = strings.Trim(tag, " "); tag != "" {
			clean = append(clean, tag)
		}
	}
	return clean
}

// ApplyTags gives a user what RabbitMQ's management plugin shows: all queues of each virtual host in which the
// user has permissions, even empty ones. own are those, and all are those that exist. It returns the scope of
// the user's password, and notes on what the tags do not give.
func ApplyTags(u *access.User, tags, own, all []string) (scope access.Scope, notes []string) {
	has := func(tag string) bool { return slices.Contains(tags, tag) }
	switch {
	case has(Administrator) && mayAll(u, all...):
		u.Admin, u.Manage, u.Publish, u.Consume, u.Look = true, nil, nil, nil, nil
		return access.ScopeAll, nil
	case has(Administrator):
		notes = append(notes, "the tag administrator gives the right admin only with all permissions in every vhost")
		u.Look = everythingIn(all)
	case has("management"), has("monitoring"), has("policymaker"):
		u.Look = everythingIn(own)
		if slices.ContainsFunc(u.Look, func(names string) bool { return !u.May(access.Consume, names) }) {
			scope = access.ScopeManagement
			notes = append(notes, "no login to the console, which would show routing keys of messages that the user may not read")
		}
	default:
		u.Look, scope = nil, access.ScopeAMQP
	}
	for _, tag := range []string{"policymaker", "impersonator"} {
		if has(tag) {
			notes = append(notes, "the tag "+tag+" gives no right of its own")
		}
	}
	return scope, notes
}

// NewUser returns a user with the tags and permissions of an account, the scope of its password, and notes on
// what it does not get. Only the virtual hosts of the permissions count for the tag administrator.
func NewUser(name string, a access.Account) (u access.User, _ access.Scope, notes []string) {
	u = access.User{Name: name, RabbitMQ: &a}
	var vhosts []string
	for _, p := range a.Permissions {
		vhosts = append(vhosts, p.Vhost)
		for _, l := range Grant(&u, p) {
			notes = append(notes, fmt.Sprintf("%s %.200q gives fewer rights than in RabbitMQ: %s", l.Key, l.Expression, l.Why))
		}
	}
	scope, ofTags := ApplyTags(&u, a.Tags, vhosts, vhosts)
	return u, scope, append(notes, ofTags...)
}

// everythingIn returns the patterns for all names of virtual hosts.
func everythingIn(vhosts []string) (patterns []string) {
	for _, name := range vhosts {
		if v, err := vhost.Parse(name); err == nil {
			patterns = append(patterns, Everything(v))
		}
	}
	return patterns
}

// mayAll reports whether a user has every right in each of the virtual hosts.
func mayAll(u *access.User, vhosts ...string) bool {
	return len(vhosts) > 0 && !slices.ContainsFunc(vhosts, func(name string) bool {
		v, err := vhost.Parse(name)
		all := Everything(v)
		return err != nil || !u.May(access.Manage, all) || !u.May(access.Publish, all) || !u.May(access.Consume, all)
	})
}

// ErrNoConnections stands for the limit with which RabbitMQ locks a user out. Here, 0 means no limit.
var ErrNoConnections = errors.New("max-connections is 0")

// ApplyLimits gives a user the limits of RabbitMQ, which are decoded JSON. It returns a note if some have no
// effect. As in RabbitMQ, a negative limit is none, and a missing one changes nothing.
func ApplyLimits(u *access.User, limits any) (notes []string, _ error) {
	object, isObject := limits.(map[string]any)
	ignored := len(object)
	if most, given := object["max-connections"].(float64); given {
		if most >= 0 && most < 1 {
			return nil, ErrNoConnections
		}
		u.Connections = int(min(max(most, 0), access.MaxLimit))
		ignored--
	}
	list, isList := limits.([]any) // an empty list also means no limits
	if ignored > 0 || len(list) > 0 || (limits != nil && !isObject && !isList) {
		notes = append(notes, "only a number in max-connections counts, so other limits such as max-channels are ignored")
	}
	return notes, nil
}

// Secret is the password of a user as RabbitMQ takes it.
type Secret struct {
	Plain     string // password
	Hash      string // password_hash
	Algorithm string // hashing_algorithm
}

// Password returns a function for the password to store. Its first call is slow if the secret is plain.
func (s Secret) Password(login, user string) (func() (access.Password, error), error) {
	switch {
	case s.Plain != "" && s.Hash != "":
		return nil, errors.New("it has both password and password_hash")
	case len(s.Plain) > access.MaxPasswordBytes:
		return nil, fmt.Errorf("a password has at most %d bytes", access.MaxPasswordBytes)
	case s.Plain != "":
		return sync.OnceValues(func() (access.Password, error) { return access.NewPassword(login, user, access.NewSecret(s.Plain)) }), nil
	case s.Hash == "":
		return nil, errors.New("it has no password")
	}
	p, err := s.Hashed(login, user)
	return func() (access.Password, error) { return p, nil }, err
}

// Hashed converts the hash of the secret.
func (s Secret) Hashed(login, user string) (access.Password, error) {
	return access.RabbitPassword(login, user, cmp.Or(s.Algorithm, "rabbit_password_hashing_sha256"), access.NewSecret(s.Hash))
}
