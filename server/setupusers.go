package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

// nodeUserPrefix begins the name of the administrator for commands beside a node of `ferry server`.
const nodeUserPrefix = "ferry-node_"

// CredentialsFile is in the data folder while commands on the node's machine have no other way to log in.
const CredentialsFile = "local.cred"

var errUsersUnknown = fmt.Errorf("%w: this node does not know the current users yet", client.ErrBusy)

func (s *setup) hasUsers() bool { return s.conf.Dev.Login != "" || s.file.HasUsers() }

func hasNamedUser(d *access.Document) bool {
	return slices.ContainsFunc(d.Users, func(u access.User) bool { return u.Name != access.AnonymousUser })
}

// setUsers decides by the node's own rules whether there is work, so that a restart needs no leader of
// the shard main.
func (s *setup) setUsers(ctx context.Context, conn *client.Conn, rules func() *access.Rules) error {
	c := s.conf.Dev
	if c.Vhost != "" && rules().Extras().Vhost(c.Vhost) == nil {
		if _, err := conn.ChangeExtras(ctx, func(_ *access.Document, x *access.Extras) error {
			x.SetVhost(access.Vhost{Name: c.Vhost})
			return nil
		}); err != nil {
			return err
		}
	}
	if have := rules().Document(); s.hasUsers() && !hasNamedUser(&have) {
		if err := s.addFirstUsers(ctx, conn); err != nil {
			return err
		}
		if have = rules().Document(); !hasNamedUser(&have) {
			return errUsersUnknown
		}
	}
	if c.Login != "" {
		if p := rules().Extras().Password(c.Login); p == nil || !p.Matches(c.Password) {
			s.log.Warn("the user and password of the environment are ignored, because the volume or the definitions have others: see ferry user password")
		}
	}
	switch {
	case c.Credentials != "":
		return s.writeCredentials(ctx, conn, rules(), access.DevUser, c.Credentials)
	case s.hasUsers() && s.conf.TLSCert == "" && !slices.ContainsFunc(rules().Document().Users, canManage):
		user := access.UserFor(nodeUserPrefix + s.conf.Node)
		if u := rules().User(user); u != nil && !u.Admin {
			s.log.Warn("commands cannot log in, because this user is no administrator: start the node with --secure", "user", user)
			return nil
		}
		return s.writeCredentials(ctx, conn, rules(), user, filepath.Join(s.conf.Data, CredentialsFile))
	}
	return nil
}

// canManage reports whether a user is an administrator to whom an operator has given a token. Commands
// take no password.
func canManage(u access.User) bool {
	return u.Admin && len(u.Tokens) > 0 && !strings.HasPrefix(u.Name, nodeUserPrefix)
}

// addFirstUsers replaces anonymous by the users of the environment and the file, unless the cluster has
// others. That is one change, so no crash leaves a cluster that has these users open.
func (s *setup) addFirstUsers(ctx context.Context, conn *client.Conn) error {
	var first access.Document
	var secrets access.Extras
	_, notes, err := s.file.AddUsers(&first, &secrets)
	if err != nil {
		return err
	}
	if c := s.conf.Dev; c.Login != "" && secrets.Password(c.Login) == nil { // as in RabbitMQ, the file wins
		password, err := access.NewPassword(c.Login, access.UserFor(c.Login), c.Password)
		if err != nil {
			return fmt.Errorf("the user of the environment: %w", err)
		}
		first.Users = append(first.Users, access.User{Name: password.User, Admin: true})
		secrets.SetPassword(password)
	}
	if len(first.Users) == 0 {
		return fmt.Errorf("no user of the file can be imported, so correct or remove its users, or give a container FERRY_USER and FERRY_PASSWORD: %s", strings.Join(notes, "; "))
	}
	var added bool
	_, err = conn.ChangeExtras(ctx, func(d *access.Document, x *access.Extras) error {
		if added = !hasNamedUser(d); added {
			d.Users, x.Passwords = first.Users, secrets.Passwords
		}
		return nil
	})
	if err != nil || !added {
		return err
	}
	s.logNotes(notes)
	s.log.Info("users added: clients now need credentials", "users", len(first.Users))
	return nil
}

// writeCredentials keeps a valid token of an administrator in a file, unless anonymous is one.
// Only the owner of the data folder can read it.
func (s *setup) writeCredentials(ctx context.Context, conn *client.Conn, rules *access.Rules, user, path string) error {
	if rules == access.ClosedRules() {
		return errUsersUnknown
	}
	if rules.May(access.AnonymousUser, access.Admin, "") {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if old, err := client.ReadCredentials(path); err == nil {
		if _, err := rules.VerifyToken(old.Token, time.Now()); err == nil {
			return nil
		}
	}
	token, secret := access.NewToken(user, time.Now(), time.Time{})
	_, err := conn.ChangeAccess(ctx, func(d *access.Document) error {
		d.Remove(user)
		d.Users = append(d.Users, access.User{Name: user, Admin: true, Tokens: []access.Token{token}})
		return nil
	})
	if err != nil {
		return err
	}
	s.log.Info("commands on this machine can log in as an administrator with --credentials", "file", path)
	return client.Credentials{Token: secret}.Write(path)
}
