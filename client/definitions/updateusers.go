package definitions

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions/internal/rabbitmq"
	"github.com/ferrymq/ferrymq/internal/admin/guard"
	"github.com/ferrymq/ferrymq/internal/text/errtext"
	"github.com/ferrymq/ferrymq/transport/access"
)

// With Options.UpdateUsers, a file of RabbitMQ's also changes the users that the cluster has already.
// (users.go adds the missing ones.) The password and the rights of a user are updated separately. The user
// keeps its tokens and its publish rate, which no such file has.
//
// Taking rights away can do harm: it can remove the last administrator, or stop a subscription or the like
// that the user owns. Without force, such an update is a mistake. When a node applies an edited file at its
// start (Document.edits, see edits.go), nobody can confirm it, so the update is held back with a note.
//
// The plan tries each update on a copy of the cluster's users. storeUsers later makes all of them in one
// operation, and checks them again.

// userUpdate gives an existing user the password of a file, its rights, or both.
type userUpdate struct {
	rabbitmq.User
	password, rights bool // which of the two are changed
}

// divideUsers divides the users of a document. It returns a document with only the users to add, and the
// users to update. The latter are nil without Options.UpdateUsers.
func (p *plan) divideUsers(d Document, have *client.Access) (*Document, *rabbitmq.Users) {
	if !p.o.UpdateUsers {
		return &d, nil
	}
	// At the start of a node (d.edits), only the users whose entries were edited count.
	counts := func(login string) bool {
		return d.edits == nil || p.updates(userKey(kindUser, login)) || p.updates(userKey(kindPassword, login))
	}
	// A user does not count as existing if an operator has given its login name to another user.
	exists := func(login string) bool {
		name, password := access.UserFor(login), have.Extras.Password(login)
		return have.User(name) != nil && (password == nil || password.User == name)
	}
	all := d.users.Only(counts)
	d.users = all.Only(func(login string) bool { return !exists(login) })
	return &d, all.Only(exists)
}

// planUserUpdates plans the updates of existing users. have has the users of the cluster, and also those
// that the plan adds (added). existing has the file's entries for the users that exist. The passwords are in
// have.Extras, beside the document with the users.
func planUserUpdates(ctx context.Context, p *plan, have *client.Access, existing *rabbitmq.Users, added []rabbitmq.User) error {
	if existing == nil {
		return nil
	}
	for _, u := range added { // a new user may be the next administrator, which needs a password
		have.Extras.SetPassword(access.Password{Login: u.Login, User: u.Name}) // only its existence is checked
	}
	updates := p.userUpdates(have, existing)
	// Every change has store as its step. The first call makes all updates, and the others get its result.
	store := sync.OnceValue(func() error { return p.storeUsers(ctx, updates) })
	for i := range updates {
		u := &updates[i]
		s, old := subject{Position{Line: u.Line}, kindUser, u.Name}, *have.User(u.Name)
		switch err := p.setRights(ctx, &have.Document, &have.Extras, *u); {
		case err == nil:
		case !errors.Is(err, client.ErrInUse) && !errors.Is(err, client.ErrInvalid): // a failure, and no refusal of the update
			return err
		case p.want.edits == nil: // a person applies the file, and can use force
			p.add(s, "", "%s", errtext.Line(err)) // a mistake; "": of the whole entry, not of one key
		default:
			// A node applies the file at its start. It still changes the password, and tries the rights at its next
			// start.
			u.rights = false
			p.want.edits.holdBack(userKey(kindUser, u.Login))
			p.note(s, "", "its tags and permissions are not applied: %s", errtext.Line(err))
		}
		if u.rights && u.Narrower { // the result counts the users that get fewer rights than in RabbitMQ
			p.narrower++
		}
		if u.password || u.rights {
			p.change(phaseUserUpdates, Update, s, u.differences(old)).then("", func(context.Context) error { return store() })
		}
	}
	return nil
}

// userUpdates returns the users that differ from the file. Those that become or stay administrators come
// first, so that another user can give up that right afterwards.
func (p *plan) userUpdates(have *client.Access, existing *rabbitmq.Users) (all []userUpdate) {
	entries := existing.Entries()
	// Translate skips existing users, so it is told that none exists.
	users, remarks := existing.Translate(func(string) bool { return false })
	for _, r := range remarks {
		p.notes = append(p.notes, located(p.want.File, r.Line, r.Text))
	}
	for _, user := range users {
		u, old, password := userUpdate{User: user}, have.User(user.Name), have.Extras.Password(user.Login)
		same := bytes.Equal(access.Document{Users: []access.User{*old}}.Encode(), access.Document{Users: []access.User{u.over(old)}}.Encode())
		// A part is updated if it differs and p.updates allows it; at the start of a node, only after an edit of
		// the file. The scope of a password, which says where it can log in, counts as a right.
		u.password = p.updates(userKey(kindPassword, u.Login)) && !entries[u.Login].Has(password)
		u.rights = p.updates(userKey(kindUser, u.Login)) && (!same || (password != nil && password.Scope != u.Scope))
		delete(entries, u.Login)
		if u.rights && u.Admin {
			all = slices.Insert(all, 0, u)
		} else if u.password || u.rights {
			all = append(all, u)
		}
	}
	// The entries that remain are those that Translate has left out.
	for _, login := range slices.Sorted(maps.Keys(entries)) {
		p.note(subject{kind: kindUser, name: access.UserFor(login)}, "", "it keeps its password and rights, because its entry is left out: see ferry user remove")
		if e := p.want.edits; e != nil {
			e.holdBack(userKey(kindUser, login))
			e.holdBack(userKey(kindPassword, login))
		}
	}
	return all
}

// over returns the user of the file, with the tokens and the publish rate of the existing user old, which no
// file has.
func (u *userUpdate) over(old *access.User) access.User {
	next := u.User.User
	next.Tokens, next.PublishRate = old.Tokens, old.PublishRate
	return next
}

// differences describes the update for people. It never shows a password.
func (u *userUpdate) differences(old access.User) (all []difference) {
	if u.rights {
		all = append(describeUser(&u.User), describeAccount(u.RabbitMQ)...)
		// Both descriptions have their values in To. Those of the old user become From.
		for _, was := range append(describeUser(&rabbitmq.User{User: old, Login: u.Login}), describeAccount(old.RabbitMQ)...) {
			if i := slices.IndexFunc(all, func(d difference) bool { return d.Key == was.Key }); i >= 0 {
				all[i].From = was.To
			} else {
				all = append(all, difference{Difference: Difference{Key: was.Key, From: was.To}})
			}
		}
	}
	if u.password {
		all = append(all, difference{Difference: Difference{kindPassword, hiddenName, "(that of the file)"}})
	}
	return slices.DeleteFunc(all, func(d difference) bool { return d.From == d.To })
}

// describeAccount returns the tags and permissions as they were written. An update may change only these.
func describeAccount(a *access.Account) []difference {
	if a == nil {
		return nil
	}
	all := []difference{{Difference: Difference{Key: "tags", To: oneLine(listNode(a.Tags))}}}
	for _, p := range a.Permissions {
		all = append(all, difference{Difference: Difference{Key: "permissions in " + printable(p.Vhost), To: fmt.Sprintf("%q %q %q", p.Configure, p.Write, p.Read)}})
	}
	return all
}

// setRights gives users their new rights in d and x. After an error, both are unchanged. It returns
// client.ErrInUse if the change needs force.
func (p *plan) setRights(ctx context.Context, d *access.Document, x *access.Extras, updates ...userUpdate) error {
	next, scoped := access.Document{Users: slices.Clone(d.Users)}, x.Clone() // copies of d and x
	for _, u := range updates {
		if old := next.User(u.Name); old == nil {
			return fmt.Errorf("%w: another client has just removed %s: apply again", client.ErrConflict, u.Name)
		} else if u.rights {
			*old = u.over(old)
			if scoped.Password(u.Login) != nil {
				scoped.Password(u.Login).Scope = u.Scope
			}
		}
	}
	if err := next.Validate(); err != nil {
		return fmt.Errorf("%w: %w", client.ErrInvalid, err)
	}
	if !p.o.Force {
		var harm string // force permits both, so the user must see both
		if guard.HasRemoteAdministrator(*d, x.Passwords) && !guard.HasRemoteAdministrator(next, scoped.Passwords) {
			harm = "it is the last administrator\n"
		}
		// stops names the subscriptions and the like that would stop. unchecked says what could not be checked.
		stops, unchecked, err := guard.Stops(ctx, p.conn, d.Encode(), &next, true)
		if err != nil {
			return err
		}
		if harm += stops + unchecked; harm != "" {
			return fmt.Errorf("%w, so it needs --force: %s", client.ErrInUse, strings.TrimSpace(harm))
		}
	}
	*d, *x = next, scoped
	return nil
}

// storeUsers makes all updates in one operation.
func (p *plan) storeUsers(ctx context.Context, updates []userUpdate) error {
	var passwords []access.Password
	// Hashing is slow, so it is done before the operation, which has a time limit.
	for _, u := range updates {
		if u.password && ctx.Err() == nil {
			password, err := u.Password()
			if err != nil {
				return err
			}
			password.Scope = u.Scope
			passwords = append(passwords, password)
		}
	}
	_, err := p.conn.Internal().ChangeExtrasKeepingRoutes(ctx, func(d *access.Document, x *access.Extras) error {
		for _, password := range passwords {
			if old := x.Password(password.Login); old != nil {
				password.Scope = old.Scope // setRights changes it, but only if the rights are updated too
			}
			x.SetPassword(password)
		}
		return p.setRights(ctx, d, x, updates...)
	})
	return err
}
