package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
)

// tokenFlags are the flags of a command that makes a token.
type tokenFlags struct {
	expires time.Duration
	out     string
}

func addTokenFlags(c *cobra.Command) *tokenFlags {
	var t tokenFlags
	c.Flags().DurationVar(&t.expires, "expires", 0, "the token ends after this time, like 720h; 0: never")
	c.Flags().StringVar(&t.out, "out", "", "write the credentials to this `file`, in one step, instead of printing them")
	return &t
}

// check returns the mistakes in the flags. made is false if the command makes no token.
func (t *tokenFlags) check(c *cobra.Command, user string, made bool) error {
	if !made && *t != (tokenFlags{}) {
		return usagef("--expires and --out are for a new token, but this command makes none")
	}
	return errors.Join(atLeast("expires", t.expires, 0), empty(c.Flags(), "out"), mayReplace(t.out, user))
}

// mayReplace returns an error if a file has other content than a token of the user.
func mayReplace(path, user string) error {
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		return nil
	}
	if old, err := client.ReadCredentials(path); err == nil {
		if p, err := access.ParseToken(old.Token); err == nil && p.User == user {
			return nil
		}
	}
	return usagef("--out: %s exists, and has no token of %s: remove it, or choose another file", path, user)
}

func (a *app) userToken() *cobra.Command {
	c := &cobra.Command{
		Use:   "token USER",
		Short: "Print credentials with a new token, or remove a token",
		Long: "Print a credentials file with a new token. A user can have two tokens, so that one can be\n" +
			"replaced without a gap: make the new one, replace the file of each client, and remove the\n" +
			"old one. Go clients read the file again when they connect, and need no restart.",
		Example: "  ferry user token billing --out billing.cred\n  ferry user token billing --remove 5f3a09c1",
	}
	token := addTokenFlags(c)
	remove := c.Flags().String("remove", "", "remove the token with this `ID`, and close its connections")
	a.addAccessForceFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := mistakes(empty(c.Flags(), "remove"), token.check(c, args[0], *remove == "")); err != nil {
			return err
		}
		if *remove == "" {
			return a.issueToken(cmd.Context(), args[0], token, ofUser(args[0], makeRoomForToken))
		}
		if _, err := a.changeAccess(cmd.Context(), removeToken(args[0], *remove)); err != nil {
			return err
		}
		return a.done("token", *remove, "removed")
	}
	return a.remote(c)
}

// makeRoomForToken removes expired tokens. It never removes one that a client may use.
func makeRoomForToken(u *access.User) error {
	u.Tokens = slices.DeleteFunc(u.Tokens, func(t access.Token) bool { return t.Expired(time.Now()) })
	if len(u.Tokens) >= access.MaxTokens {
		return fmt.Errorf("%w: %s has the tokens %s: first run %v, which locks out the clients with that token",
			client.ErrLimit, u.Name, tokensText(u), remedy.Ferry("user token", u.Name).Flag("--remove", "ID"))
	}
	return nil
}

func removeToken(user, id string) func(*access.Document) error {
	return ofUser(user, func(u *access.User) error {
		i := slices.IndexFunc(u.Tokens, func(t access.Token) bool { return t.ID == id })
		if i < 0 {
			return fmt.Errorf("token %q: %w: the tokens of %s are: %s", id, errNotFound, user, orNone(tokensText(u)))
		}
		u.Tokens = slices.Delete(u.Tokens, i, i+1)
		return nil
	})
}

// issueToken calls prepare and gives the user a new token, in one change. Then it writes the
// credentials. If that fails, it removes the token.
func (a *app) issueToken(ctx context.Context, user string, f *tokenFlags, prepare func(*access.Document) error) error {
	credentials := client.Credentials{URL: a.flags.url}
	if a.flags.credentials != "" {
		own, err := client.ReadCredentials(a.flags.credentials)
		if err != nil {
			return err
		}
		credentials.CA = own.CA
	}
	var token access.Token
	var expires time.Time
	if f.expires > 0 {
		expires = time.Now().Add(f.expires)
	}
	token, credentials.Token = access.NewToken(user, time.Now(), expires)
	now, err := a.changeAccess(ctx, func(d *access.Document) error {
		if err := prepare(d); err != nil {
			return err
		}
		u := d.User(user)
		u.Tokens = append(u.Tokens, token)
		return nil
	})
	switch {
	case errors.Is(err, client.ErrUnknownOutcome) && now.Revision > 0: // the token is stored, and would be lost
		a.say("Not every shard has the change yet: %s", plainText(oneLine(err)))
	case err != nil:
		return err
	}
	if err := a.writeCredentials(view.Issued{User: user, TokenID: token.ID, File: f.out}, credentials); err != nil {
		_, undo := a.changeAccess(ctx, removeToken(user, token.ID))
		return errors.Join(fmt.Errorf("user %s exists, but got no credentials (try %v): %w", user, remedy.Ferry("user token", user), err), undo)
	}
	a.say("User %s has the new token %s.", user, token.ID)
	if old := now.User(user).Tokens[0]; old.ID != token.ID {
		a.say("When every client has it: %v", remedy.Ferry("user token", user).Flag("--remove", old.ID))
	}
	if now.User(access.AnonymousUser) != nil {
		a.say("Clients without credentials still get in, until: %v", remedy.Ferry("user remove", access.AnonymousUser))
	}
	return nil
}

func (a *app) writeCredentials(v view.Issued, c client.Credentials) error {
	surviveBrokenPipes()
	if v.File == "" {
		a.makeOutputPrivate()
		v.Credentials = string(c.Encode())
	} else if err := c.Write(v.File); err != nil {
		return err
	}
	if a.json() {
		return printJSON(a.Out, v)
	}
	_, err := fmt.Fprint(a.Out, v.Credentials)
	return err
}

// makeOutputPrivate changes the mode of standard output if it is a file. With the usual umask, a shell
// creates a file that all users can read, and clients refuse such credentials.
func (a *app) makeOutputPrivate() {
	f, ok := a.Out.(*os.File)
	if !ok {
		return
	}
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		if err := f.Chmod(0o600); err != nil {
			a.say("Other users may be able to read the credentials: %v", err)
		}
	}
}

// tokenSecret matches the ID and the secret of a token.
var tokenSecret = regexp.MustCompile(`(\.[0-9a-f]{8}\.)[\w-]{43}([^\w-]|$)`)

// hideTokens removes the secrets of tokens from an error, which may quote an argument that was pasted
// in the wrong place.
func hideTokens(text string) string { return tokenSecret.ReplaceAllString(text, "${1}[secret]${2}") }
