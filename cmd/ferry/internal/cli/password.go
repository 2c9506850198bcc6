package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/guard"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/textfile"
	"github.com/ferrymq/ferrymq/transport/access"
)

func (a *app) userPassword() *cobra.Command {
	c := &cobra.Command{
		Use:   "password USER",
		Short: "Set or remove a user's password",
		Long: "Set a user's password, which is read from standard input. It works for AMQP, RabbitMQ's\n" +
			"management API, the web console, metrics, and in a credentials file. The connections of the\n" +
			"old password end within 2 s.\n\n" +
			"A user can have several login names, each with its own password. They may be names that no\n" +
			"user can have, such as admin or svc.orders.",
		Example: "  ferry user password billing\n  ferry user password ops --login admin < password.txt\n  ferry user password billing --remove",
	}
	login := c.Flags().String("login", "", "the `name` that programs log in with; default: the user's present login name, or else USER")
	remove := c.Flags().Bool("remove", false, "remove the password, and close its connections")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := mistakes(empty(c.Flags(), "login")); err != nil {
			return err
		}
		p, what := access.Password{User: args[0]}, "removed"
		if !*remove {
			password, err := a.readPassword(cmd.Context())
			if err == nil {
				p, err = access.NewPassword(cmp.Or(*login, p.User), p.User, password)
			}
			what = "set"
			if err != nil {
				return usagef("user password: %w", err)
			}
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			_, err := conn.ChangeExtras(ctx, func(d *access.Document, x *access.Extras) error {
				p.Login = *login
				guarded := guard.HasAdministrator(d, x.Passwords) && conn.User() != access.AdminUser
				err := ofUser(p.User, func(*access.User) error { return changePassword(x, &p) })(d)
				if err == nil && guarded && !guard.HasAdministrator(d, x.Passwords) {
					return fmt.Errorf("%w: only a certificate could administer the cluster afterwards: "+
						"use admin.cred, or first add a user with --admin", client.ErrInUse)
				}
				return err
			})
			if err != nil {
				return err
			}
			return a.done("login", p.Login, what)
		})
	}
	return a.remote(c)
}

// changePassword sets a password, or removes it if p has no hash. It fills in a missing login name.
func changePassword(x *access.Extras, p *access.Password) error {
	switch logins := view.LoginsOf(x, p.User); {
	case p.Login != "":
	case len(logins) > 1:
		return usagef("user %s has the login names %s: choose one with --login", p.User, strings.Join(logins, ", "))
	case len(logins) == 1:
		p.Login = logins[0]
	default:
		p.Login = p.User
	}
	switch old := x.Password(p.Login); {
	case old != nil && old.User != p.User:
		return fmt.Errorf("%w: the login name %q belongs to user %s: choose another with --login", client.ErrInUse, p.Login, old.User)
	case p.Hash != "":
		p.Scope = cmp.Or(old, p).Scope
		x.SetPassword(*p)
	case old == nil:
		return fmt.Errorf("password of the login name %q: %w", p.Login, errNotFound)
	default:
		x.Passwords = slices.DeleteFunc(x.Passwords, func(q access.Password) bool { return q.Login == p.Login })
	}
	return nil
}

// readPassword reads the only line of standard input. A terminal does not show it.
func (a *app) readPassword(ctx context.Context) (access.Secret, error) {
	read := func() ([]byte, error) { return io.ReadAll(io.LimitReader(a.In, 2*access.MaxPasswordBytes)) }
	if f, ok := a.In.(*os.File); ok && a.Keyboard {
		state, err := term.GetState(int(f.Fd()))
		if err != nil {
			return access.Secret{}, err
		}
		defer func() { _ = term.Restore(int(f.Fd()), state) }() // also after Ctrl-C
		a.say("Type the password, and press Enter. It is not shown.")
		read = func() ([]byte, error) { return term.ReadPassword(int(f.Fd())) }
	}
	var text []byte
	done := make(chan error, 1)
	go func() { // a read of standard input cannot be cancelled
		var err error
		text, err = read()
		done <- err
	}()
	select {
	case <-ctx.Done():
		return access.Secret{}, ctx.Err()
	case err := <-done:
		line := strings.TrimRight(string(textfile.Decode(text)), "\r\n")
		if strings.ContainsAny(line, "\n\x00") || !utf8.ValidString(line) {
			err = errors.New("standard input must have the password as one line of UTF-8")
		}
		return access.NewSecret(line), err
	}
}
