package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/guard"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
)

func (a *app) access() *cobra.Command {
	return group("access", "Print or replace all users and rights, as one file", a.accessShow(), a.accessApply())
}

func (a *app) readAccess(ctx context.Context, stale bool) (now client.Access, err error) {
	err = a.with(ctx, func(ctx context.Context, conn *client.Conn) error {
		now, err = conn.Access(ctx, a.readOptions(stale)...)
		return err
	})
	return now, err
}

// addAccessForceFlag adds --force to a command that can take rights away.
func (a *app) addAccessForceFlag(c *cobra.Command) {
	c.Flags().BoolVar(&a.forceAccess, "force", false, "also if subscriptions or dead-letter targets stop, or only a certificate can administer the cluster afterwards")
}

// changeAccess changes the users. It refuses to remove the last administrator, unless the caller has the
// certificate of admin: a cluster without TLS has no other way back in. It also refuses to stop
// subscriptions. --force permits both. It names the new users who cannot log in.
func (a *app) changeAccess(ctx context.Context, change func(*access.Document) error) (now client.Access, err error) {
	var old access.Document
	err = a.with(ctx, func(ctx context.Context, conn *client.Conn) error {
		now, err = conn.ChangeAccess(ctx, func(d *access.Document) error {
			var passwords []access.Password
			if !guard.HasAdministrator(d, nil) { // else a token must remain
				stored, err := conn.Access(ctx)
				if err != nil {
					return err
				}
				passwords = stored.Extras.Passwords
			}
			guarded := guard.HasAdministrator(d, passwords) && !a.forceAccess && conn.User() != access.AdminUser
			before := d.Encode()
			old.Users = slices.Clone(d.Users)
			if err := change(d); err != nil {
				return err
			}
			var lockout, stops error // --force permits both, so the user must see both
			if guarded && !guard.HasAdministrator(d, passwords) {
				lockout = fmt.Errorf("%w: only a certificate could administer the cluster afterwards: "+
					"use admin.cred, first add a user with --admin, or give --force", client.ErrInUse)
			}
			if !a.forceAccess {
				stops = a.checkOwners(ctx, conn, before, d)
			}
			return errors.Join(lockout, stops)
		})
		return err
	})
	for _, name := range now.CertificatesRefused {
		if u := now.User(name); u != nil && old.User(name) == nil && len(u.Tokens) == 0 {
			a.say("The certificates of %s are refused, because an earlier user may have had this name. "+
				"To accept them, those of the earlier user too: %v", name, remedy.Ferry("user certificates", name).Flag("--allow"))
		}
	}
	return now, err
}

// checkOwners returns client.ErrInUse with all that a change of the users would stop.
func (a *app) checkOwners(ctx context.Context, conn *client.Conn, before []byte, after *access.Document) error {
	stops, note, err := guard.Stops(ctx, conn, before, after, false)
	if note != "" {
		a.say("%s", note)
	}
	if stops != "" {
		return fmt.Errorf("%w: %sto stop them, give --force", client.ErrInUse, stops)
	}
	return err
}

func (a *app) accessShow() *cobra.Command {
	c := &cobra.Command{
		Use:   "show",
		Short: "Print all users and rights as JSON",
		Long: "Print all users with their rights and limits, as JSON for `ferry access apply`. Tokens are\n" +
			"left out, so that an old file cannot bring a removed token back.",
		Example: "  ferry access show > access.json",
	}
	stale := staleFlag(c)
	tokens := c.Flags().Bool("tokens", false, "include the hashes of the tokens, to make them valid in another cluster")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		now, err := a.readAccess(cmd.Context(), *stale)
		if err != nil {
			return err
		}
		if !*tokens {
			for i := range now.Users {
				now.Users[i].Tokens = nil
			}
		}
		if a.json() {
			return printJSON(a.Out, now.Document)
		}
		var text bytes.Buffer
		if err := json.Indent(&text, now.Encode(), "", "  "); err != nil {
			return err
		}
		_, err = fmt.Fprintln(a.Out, &text)
		return err
	}
	return a.remote(c)
}

func (a *app) accessApply() *cobra.Command {
	c := &cobra.Command{
		Use:   "apply",
		Short: "Replace all users and rights by those of a file",
		Long: "Replace all users by those of a file, in one step. Users who are not in the file are removed.\n" +
			"A user without the field \"tokens\" keeps the present ones. `ferry user token` makes the\n" +
			"credentials of a new user.",
		Example: "  ferry access apply -f access.json --dry-run\n  ferry access apply -f access.json",
	}
	file := c.Flags().StringP("file", "f", "", "JSON as ferry access show prints it; - for standard input")
	dry := c.Flags().Bool("dry-run", false, "print the changes without making them")
	a.addAccessForceFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if *file == "" {
			return usagef("access apply: --file is missing")
		}
		wanted, err := a.readDocument(*file)
		if err != nil {
			return usagef("--file %s: %w", *file, err)
		}
		var v view.Applied
		var now client.Access
		if *dry {
			err = a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) (err error) {
				if now, err = conn.Access(ctx); err != nil {
					return err
				}
				before := now.Encode()
				v = replaceUsers(&now.Document, wanted)
				if err = a.checkOwners(ctx, conn, before, &now.Document); errors.Is(err, client.ErrInUse) {
					a.say("%v", err)
					return nil
				}
				return err
			})
		} else {
			now, err = a.changeAccess(cmd.Context(), func(d *access.Document) error {
				v = replaceUsers(d, wanted)
				return nil
			})
		}
		if err != nil {
			return err
		}
		v.Revision, v.DryRun = now.Revision, *dry
		return a.printApplied(v)
	}
	return a.remote(c)
}

func (a *app) readDocument(path string) (access.Document, error) {
	in := a.In
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return access.Document{}, err
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, access.MaxTextBytes+1))
	if err != nil {
		return access.Document{}, err
	}
	if len(text) > access.MaxTextBytes {
		return access.Document{}, fmt.Errorf("it is larger than %s", bytesText(access.MaxTextBytes))
	}
	return access.Parse(text)
}

// replaceUsers replaces the users of d and returns the differences.
func replaceUsers(d *access.Document, wanted access.Document) view.Applied {
	v := view.Applied{Added: []string{}, Changed: []string{}, Removed: []string{}}
	encoded := func(u *access.User) []byte { return access.Document{Users: []access.User{*u}}.Encode() }
	users := slices.Clone(wanted.Users)
	for i := range users {
		u, old := &users[i], d.User(users[i].Name)
		if old == nil {
			v.Added = append(v.Added, u.Name)
			continue
		}
		if u.Tokens == nil {
			u.Tokens = old.Tokens
		}
		if !bytes.Equal(encoded(u), encoded(old)) {
			v.Changed = append(v.Changed, u.Name)
		}
	}
	for _, old := range d.Users {
		if wanted.User(old.Name) == nil {
			v.Removed = append(v.Removed, old.Name)
		}
	}
	d.Users = users
	return v
}

func (a *app) printApplied(v view.Applied) error {
	if a.json() {
		return printJSON(a.Out, v)
	}
	var b bytes.Buffer
	list := func(what string, names []string) {
		if v.DryRun {
			what = "would be " + what
		}
		for _, name := range names {
			fmt.Fprintln(&b, "user", name, what)
		}
	}
	list("added", v.Added)
	list("changed", v.Changed)
	list("removed", v.Removed)
	if b.Len() == 0 {
		b.WriteString("no changes\n")
	}
	_, err := a.Out.Write(b.Bytes())
	return err
}
