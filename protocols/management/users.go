package management

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/internal/admin/guard"
	"github.com/ferrymq/ferrymq/internal/rabbit/permission"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/access"
)

// guest is the login name that stands for the user anonymous, unless it has a password.
const guest = "guest"

// accounts are the users of the cluster by their login names. The broker gives them only to an administrator.
type accounts struct {
	*access.Document
	*access.Extras
	vhosts    []string
	anonymous []string // further login names of that user
}

func (c *call) accountsOf(d *access.Document, x *access.Extras) accounts {
	all := accounts{d, x, []string{string(vhost.Default), string(cmp.Or(c.vhost, vhost.Default))}, []string{guest}}
	for _, v := range x.Vhosts {
		all.vhosts = append(all.vhosts, v.Name)
	}
	all.vhosts = permission.Union(all.vhosts, nil)
	if login := c.anonymousLogin(); login != "" {
		all.anonymous = append(all.anonymous, login)
	}
	return all
}

// anonymousLogin returns the caller's login name if it works only because the cluster has no users, or "".
func (c *call) anonymousLogin() string {
	if login, _, _ := c.HTTP.BasicAuth(); login != guest && c.user() == access.AnonymousUser {
		return login
	}
	return ""
}

func (c *call) readAccounts(ctx context.Context) (accounts, error) {
	a, err := c.conn.Access(ctx)
	return c.accountsOf(&a.Document, &a.Extras), err
}

func (all accounts) find(login string) (permission.Account, error) {
	a := permission.Account{User: cmp.Or(all.User(login), all.User(access.UserFor(login))), Password: all.Password(login), Vhosts: all.vhosts}
	if a.Password != nil {
		a.User = all.User(a.Password.User)
	} else if a.User == nil && slices.Contains(all.anonymous, login) {
		a.User = all.User(access.AnonymousUser)
	}
	if a.User == nil {
		return a, errNotFound
	}
	return a, nil
}

// logins returns the login names, and the names of the users without one.
func (all accounts) logins() (names []string) {
	listed := map[string]bool{}
	for _, p := range all.Passwords {
		names, listed[p.User] = append(names, p.Login), true
	}
	for _, u := range all.Users {
		if !listed[u.Name] {
			names = append(names, u.Name)
		}
	}
	return permission.Union(names, nil)
}

// eachAccount visits the user in the path, or else all users.
func (c *call) eachAccount(visit func(login string, a permission.Account) error) error {
	all, err := c.readAccounts(c.Context())
	if err != nil {
		return err
	}
	logins := []string{c.path["name"]}
	if logins[0] == "" {
		logins = all.logins()
	}
	for _, login := range logins {
		a, err := all.find(login)
		if err == nil {
			err = cmp.Or(visit(login, a), c.Context().Err())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func describeUser(login string, a permission.Account) object {
	limits := object{}
	if a.Connections > 0 {
		limits["max-connections"] = a.Connections
	}
	return object{"name": login, "tags": a.Tags(), "limits": limits, "password_hash": ""} // rabbitmqadmin 2 requires a hash
}

func addUsers(l *list) error {
	return l.eachAccount(func(login string, a permission.Account) error {
		return l.add(login, func() any { return describeUser(login, a) })
	})
}

func showUser(c *call) error {
	return c.eachAccount(func(login string, a permission.Account) error { return c.answer(describeUser(login, a), nil) })
}

type permissionBody struct {
	User string `json:"user"`
	access.Permission
}

func addPermissions(l *list) error {
	return l.eachAccount(func(login string, a permission.Account) (err error) {
		if l.vhost != "" {
			a.Vhosts = []string{string(l.vhost)}
		}
		for i := 0; i < len(a.Vhosts) && err == nil; i++ {
			if p, exists := a.Permission(vhost.Name(a.Vhosts[i])); exists {
				err = l.add(login, func() any { return permissionBody{login, p} })
			}
		}
		return err
	})
}

func showPermission(c *call) error {
	return c.eachAccount(func(login string, a permission.Account) error {
		if p, exists := a.Permission(c.vhost); exists {
			return c.answer(permissionBody{login, p}, nil)
		}
		return errNotFound
	})
}

// changeAccounts changes the users with the guards of the command line, except that their routes go on working.
// It logs the notes of the change, for which RabbitMQ's answer has no place.
func (c *call) changeAccounts(change func(accounts) (notes []string, _ error)) error {
	var notes []string
	_, err := c.conn.Internal().ChangeExtrasKeepingRoutes(c.Context(), func(d *access.Document, x *access.Extras) (err error) {
		before, hadAny, hadRemote := d.Encode(), guard.HasAdministrator(d, x.Passwords), guard.HasRemoteAdministrator(*d, x.Passwords)
		if notes, err = change(c.accountsOf(d, x)); err != nil {
			return err
		}
		if err := d.Validate(); err != nil {
			return door.Invalid("%v", err)
		}
		locksOut := (hadAny && !guard.HasAdministrator(d, x.Passwords)) || (hadRemote && !guard.HasRemoteAdministrator(*d, x.Passwords))
		if locksOut && c.user() != access.AdminUser {
			return door.Invalid("this is the last administrator: first give another user the tag administrator, and .* in every vhost")
		}
		stops, note, err := guard.Stops(c.Context(), c.conn, before, d, true)
		if stops != "" {
			return door.Invalid("%sto stop them, use ferry user revoke or ferry user remove with --force, which also stops the user's bindings", stops)
		} else if note != "" {
			notes = append(notes, note)
		}
		return err
	})
	if err == nil && len(notes) > 0 {
		c.o.Logger.Warn("a change of a user has other effects than in RabbitMQ", "user", c.path["name"], "notes", strings.Join(notes, "; "))
	}
	return err
}

func putUser(c *call) error {
	login := c.path["name"]
	// Only an administrator may cause the work of hashing. On a busy node that takes seconds, so the time of the
	// request's Context must begin afterwards.
	before, err := c.readAccounts(c.HTTP.Context())
	if err != nil {
		return err
	}
	var body struct {
		Tags      *tags   `json:"tags"`
		Plain     *string `json:"password"`
		Hash      *string `json:"password_hash"`
		Algorithm string  `json:"hashing_algorithm"`
		Limits    any     `json:"limits"`
	}
	switch err := c.readBody(&body); {
	case err != nil:
		return err
	case body.Tags == nil:
		return door.Invalid(`a user needs tags: give "" for none`)
	case c.anonymousLogin() != "":
		return door.Invalid("the login %.64q works only while the cluster has no users: log in as guest", c.anonymousLogin())
	}
	if body.Limits != nil && body.Hash != nil && *body.Hash == "" { // the result of describeUser, which hides the hash
		body.Hash = nil
	}
	var password *access.Password
	if none := new(""); body.Plain != nil || body.Hash != nil {
		secret := permission.Secret{Plain: *cmp.Or(body.Plain, none), Hash: *cmp.Or(body.Hash, none), Algorithm: body.Algorithm}
		if password, err = nextPassword(before.Password(login), login, secret); err != nil {
			return door.Invalid("user %.64q: %v", login, err)
		}
	}
	var created bool
	err = c.changeAccounts(func(all accounts) ([]string, error) {
		a, err := all.find(login)
		switch created = err != nil; {
		case login == guest && a.Password == nil:
			return nil, door.Invalid("FerryMQ would accept the well-known login guest from every machine: choose another name")
		case created && password == nil:
			return nil, door.Invalid("a new user needs a password or a password_hash")
		case created:
			all.Users = append(all.Users, access.User{Name: access.UserFor(login), RabbitMQ: &access.Account{}})
			a.User = &all.Users[len(all.Users)-1]
		}
		if password != nil {
			p := *password
			p.User, p.Scope = a.Name, access.ScopeAll
			if a.Password != nil {
				p.Scope = a.Password.Scope
			} else if !a.Admin {
				p.Scope = access.ScopeAMQP // until its tags give more
			}
			all.SetPassword(p)
			a.Password = all.Password(login)
		}
		notes, err := permission.ApplyLimits(a.User, body.Limits)
		if err != nil {
			return nil, door.Invalid("%v: give 1 or more, or -1 for no limit", err)
		}
		return append(notes, a.SetTags(permission.CleanTags(strings.Split(string(*body.Tags), ",")))...), nil
	})
	return c.done(created, err)
}

// nextPassword returns the old password if the secret is the same, because a new one ends its connections.
func nextPassword(old *access.Password, login string, s permission.Secret) (*access.Password, error) {
	hash, err := s.Password(login, access.UserFor(login))
	if err != nil || (old != nil && old.Matches(access.NewSecret(s.Plain))) {
		return old, err
	}
	p, err := hash()
	return &p, err
}

// deleteUser removes a login name, and its user unless that has another one.
func deleteUser(c *call) error {
	login := c.path["name"]
	return c.done(false, c.changeAccounts(func(all accounts) ([]string, error) {
		a, err := all.find(login)
		if err != nil {
			return nil, err
		}
		all.Passwords = slices.DeleteFunc(all.Passwords, func(p access.Password) bool { return p.Login == login })
		if a.Password == nil || !slices.ContainsFunc(all.Passwords, func(p access.Password) bool { return p.User == a.Name }) {
			all.Remove(a.Name)
		}
		return nil, nil
	}))
}

func putPermission(c *call) error {
	var body struct{ Configure, Write, Read *string }
	if err := c.readBody(&body); err != nil {
		return err
	}
	if body.Configure == nil || body.Write == nil || body.Read == nil {
		return door.Invalid("a permission needs configure, write and read")
	}
	return c.setPermission(&access.Permission{Vhost: string(c.vhost), Configure: *body.Configure, Write: *body.Write, Read: *body.Read})
}

func deletePermission(c *call) error { return c.setPermission(nil) }

// setPermission sets the permission that the path names, or with nil removes it.
func (c *call) setPermission(p *access.Permission) error {
	var existed, kept bool
	err := c.changeAccounts(func(all accounts) ([]string, error) {
		a, err := all.find(c.path["name"])
		if err != nil && p != nil {
			return nil, door.Invalid("user %.64q does not exist", c.path["name"])
		} else if err != nil {
			return nil, err
		}
		if _, existed = a.Permission(c.vhost); !existed && p == nil {
			return nil, errNotFound
		}
		// Terraform's examples give their own login a permission, and delete it before they delete the vhost.
		if kept = p == nil && a.Admin; kept && a.Name != c.user() {
			return nil, door.Invalid("user %s is an administrator, and so has all rights in every vhost: first remove the tag administrator", a.Name)
		}
		notes, err := a.SetPermission(c.vhost, p)
		if err != nil {
			return nil, door.Invalid("%v", err)
		}
		return notes, nil
	})
	if kept {
		return c.answer(object{"revoked": false, "warning": permission.KeepsAll}, err)
	}
	return c.done(!existed, err)
}
