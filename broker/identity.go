package broker

import (
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
)

// readIdentity answers the query "identity", which returns the client's own user, how it has logged in, and its
// rights and limits. The reply has nothing of other users, and no hash of a token.
func readIdentity(o *Options, p access.Principal, r rights) transport.QueryReply {
	u := r.user
	id := transport.Identity{
		User: p.User, Login: transport.LoginCertificate, TokenID: p.Token, Node: o.Node, QueueType: o.QueueType,
		Admin: u.Admin, Publish: u.Publish, Consume: u.Consume, Manage: u.Manage, Look: u.Look,
		PublishRate: uint32(u.PublishRate), Connections: uint32(u.Connections),
	}
	// Login stays LoginCertificate for a named user without a token. WithoutUsers tells an anonymous client that
	// the cluster has no users at all.
	switch {
	case p.Identity.Issuer != "":
		id.Login, id.TokenExpiresMs = transport.LoginOIDC, p.Identity.Expires*1000
		id.Person, id.Subject, id.Issuer = p.Identity.Name, p.Identity.Subject, p.Identity.Issuer
	case p.Token != "":
		id.Login = transport.LoginToken
	case p.User == access.AnonymousUser:
		id.Login, id.WithoutUsers = transport.LoginNone, !r.rules.HasUsers()
	}
	for _, t := range u.Tokens {
		if t.ID == p.Token && !t.Expires.IsZero() {
			id.TokenExpiresMs = t.Expires.UnixMilli()
		}
	}
	return transport.QueryReply{Stale: true, Body: transport.Marshal(&id)}
}
