package cluster

import (
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
)

func (g *Group) access() (a fsm.Access) {
	g.View(func(s *fsm.View) { a = s.Access() })
	return a
}

// restoreAccess gives the state of a backup the users of the cluster. With fromBackup it keeps the
// users of the backup, if it has any. Even then, clients without credentials get no right that they
// lack in the cluster, and the certificates that either refuses stay refused. v is the machine version
// of the cluster.
func restoreAccess(state *fsm.State, current fsm.Access, v command.Version, fromBackup bool) (transport.RestoreReply, error) {
	saved := state.Access()
	d := saved.Rules.Document()
	d.Remove(access.AnonymousUser)
	reply := transport.RestoreReply{Users: uint32(len(d.Users))}
	if fromBackup && saved.HasUsers() {
		anonymous := saved.Rules.User(access.AnonymousUser)
		if current.Rules.Narrows(saved.Rules, access.AnonymousUser) {
			anonymous = current.Rules.User(access.AnonymousUser)
		}
		if anonymous != nil {
			d.Users = append(d.Users, *anonymous)
		}
		// Nodes rely on revisions that only rise.
		rules, err := access.Compile(max(current.Rules.Revision(), saved.Rules.Revision())+1, d.Encode())
		if err != nil {
			return reply, err
		}
		if v.RefusesCertificates() {
			rules = rules.After(current.Rules)
		}
		rules = rules.WithRefusals(saved.Rules.Refusals())
		current = fsm.Access{Rules: rules, Revoked: rules.Revision()}
	}
	reply.Stopped = uint32(fsm.ReplaceAccess(state, current))
	return reply, nil
}
