package server

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/guard"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/route"
)

// The token of a node's local administrator (setupusers.go) must end when its volume leaves the cluster. The
// leader of main ends those of removed nodes, and a node with a new volume that of its former one. The user
// stays, so that the bindings and schedules which it owns go on working.

const localUsersPause = 2 * time.Second

func localUser(node string) string { return access.UserFor(access.NodeUserPrefix + node) }

// isLocalUser reports whether a user is the one for the commands beside a node. That of `ferry dev` belongs to n1,
// also after its container has grown into a cluster.
func isLocalUser(u access.User, node string) bool {
	return u.Name == localUser(node) || (node == "n1" && isDevUser(u))
}

func isDevUser(u access.User) bool { return u.Name == access.DevUser && u.Admin }

// replacedTokens returns the tokens on the node's former volume, if it has started with a new one.
func (s *setup) replacedTokens(rules *access.Rules) (tokens []access.Token) {
	if !s.isNew {
		return nil
	}
	own := userOfToken(rules, s.credentialsFile())
	for _, u := range rules.Document().Users {
		if isLocalUser(u, s.conf.Node) && u.Name != own {
			tokens = append(tokens, u.Tokens...)
		}
	}
	return tokens
}

// watchLocalUsers revokes the tokens on former volumes until ctx ends. Call it after the setup.
func (s *Supervisor) watchLocalUsers(ctx context.Context) {
	doors := httpAccess{s.conf, s.runningBroker}
	replaced := s.setup.replacedTokens(doors.Rules())
	var rules *access.Rules
	var locals []access.User // of rules, with tokens
	for ; ctx.Err() == nil; sleep(ctx, localUsersPause) {
		if now := doors.Rules(); now != rules {
			rules, locals = now, slices.DeleteFunc(now.Document().Users, func(u access.User) bool {
				return len(u.Tokens) == 0 || (!strings.HasPrefix(u.Name, access.NodeUserPrefix) && !isDevUser(u))
			})
		}
		if len(locals) == 0 {
			continue
		}
		err := s.check(func(n *node) error {
			return s.revokeTokens(ctx, doors, slices.Concat(replaced, n.tokensOfRemoved(ctx, locals)))
		})
		if err != nil {
			s.log.Debug("the token on a former volume is not revoked yet", "error", err)
		}
	}
}

// tokensOfRemoved returns the tokens of the local users whose nodes are not in the cluster, if this node leads
// main. A node is a member before it adds its user, so locals must have been read before the call.
func (n *node) tokensOfRemoved(ctx context.Context, locals []access.User) (tokens []access.Token) {
	g := n.cluster.Group(route.Main)
	if g == nil {
		return nil
	}
	if _, leads := g.Leader(); !leads {
		return nil
	}
	status, err := n.admin().led(ctx, g)
	if err != nil || len(status.Members) == 0 {
		return nil
	}
	nodes := nodesOf(n.cluster.Catalog().Layout(), status.Members)
	for _, u := range locals {
		if !slices.ContainsFunc(nodes, func(node string) bool { return isLocalUser(u, node) }) {
			tokens = append(tokens, u.Tokens...)
		}
	}
	return tokens
}

// revokeTokens removes tokens, unless no administrator could log in afterwards.
func (s *Supervisor) revokeTokens(ctx context.Context, doors httpAccess, tokens []access.Token) error {
	if len(tokens) == 0 {
		return nil
	}
	rules := doors.Rules()
	users := dropTokens(new(rules.Document()), rules.Extras().Passwords, tokens)
	if len(users) == 0 {
		return nil
	}
	conn, err := doors.connect(ctx, access.Principal{User: access.AdminUser}, broker.ProtocolTCP, s.conf.Advertise, client.WithName("setup of "+s.conf.Node))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // it has no unfinished operation
	_, err = conn.ChangeExtras(ctx, func(d *access.Document, x *access.Extras) error {
		users = dropTokens(d, x.Passwords, tokens)
		return nil
	})
	if err == nil && len(users) > 0 {
		s.log.Info("revoked the token in "+CredentialsFile+" of a volume that has left the cluster", "users", users)
	}
	return err
}

// dropTokens removes tokens from a document if an administrator is left, and returns their users.
func dropTokens(d *access.Document, passwords []access.Password, tokens []access.Token) (users []string) {
	next := slices.Clone(d.Users)
	for i, u := range next {
		next[i].Tokens = slices.DeleteFunc(slices.Clone(u.Tokens), func(t access.Token) bool {
			return slices.ContainsFunc(tokens, func(old access.Token) bool { return old.Hash == t.Hash })
		})
		if len(next[i].Tokens) < len(u.Tokens) {
			users = append(users, u.Name)
		}
	}
	if !guard.HasAdministrator(&access.Document{Users: next}, passwords) {
		return nil
	}
	d.Users = next
	return users
}

// userOfToken returns the user of the token in a credentials file, or "" if that does not work.
func userOfToken(rules *access.Rules, path string) string {
	if c, err := client.ReadCredentials(path); err == nil {
		if p, err := rules.VerifyToken(c.Token, time.Now()); err == nil {
			return p.User
		}
	}
	return ""
}
