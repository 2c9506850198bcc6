package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/permission"
	"github.com/ferrymq/ferrymq/transport/access"
)

func (a *app) user() *cobra.Command {
	return group("user", "Administer users, their rights and their tokens",
		a.userAdd(), a.userList(), a.userGrant(), a.userRevoke(), a.userLimit(), a.userToken(), a.userPassword(), a.userAWSKeys(), a.userCertificates(), a.userRemove())
}

const patternsHelp = "A right is given for names of queues and topics, or for patterns: * is one word, and > at\n" +
	"the end is one or more words. Put patterns in quotes. X.dlq has the rights of X.\n" +
	"The pattern /> is all names of AMQP's vhost /, and vhost.shop.> all of the vhost shop.\n" +
	"app-** is the longer names that begin with app-."

// addRightFlags adds the flags that set the rights of u.
func addRightFlags(c *cobra.Command, u *access.User) {
	f := c.Flags()
	f.StringSliceVar(&u.Publish, "publish", nil, "publish and send requests to these `names`")
	f.StringSliceVar(&u.Consume, "consume", nil, "consume from these `names`")
	f.StringSliceVar(&u.Manage, "manage", nil, "create, change, purge and delete these `names`")
	f.StringSliceVar(&u.Look, "look", nil, "browse without bodies, explain, trace and read metrics of these `names`")
	f.BoolVar(&u.Admin, "admin", false, "everything, including users, nodes and backups")
}

func checkRights(c *cobra.Command, u *access.User) error {
	var all []error
	for _, verb := range access.NameVerbs {
		all = append(all, empty(c.Flags(), verb.String()))
		for _, pattern := range u.Patterns(verb) {
			if err := verb.Check(pattern); err != nil {
				all = append(all, bad(verb.String(), err.Error()))
			}
		}
	}
	return errors.Join(all...)
}

// rightsText returns the rights of a user in words, "" for none.
func rightsText(u *access.User) string {
	var parts []string
	if u.Admin {
		parts = append(parts, access.Admin.String())
	}
	for _, verb := range access.NameVerbs {
		if patterns := u.Patterns(verb); len(patterns) > 0 {
			parts = append(parts, verb.String()+" "+strings.Join(patterns, ","))
		}
	}
	return strings.Join(parts, "; ")
}

// addLimitFlags adds the flags that set the limits of u.
func addLimitFlags(c *cobra.Command, u *access.User) {
	c.Flags().IntVar(&u.PublishRate, "publish-rate", 0, "messages a second, over all connections of the user to a node; 0: no limit")
	c.Flags().IntVar(&u.Connections, "connections", 0, "connections of the user to a node; 0: no limit")
}

func checkLimits(u *access.User) error {
	return errors.Join(within("publish-rate", u.PublishRate, 0, access.MaxLimit), within("connections", u.Connections, 0, access.MaxLimit))
}

// userFault returns why the commands for users do not accept a name, or "".
func userFault(name string) string {
	if err := access.CheckUserName(name); err != nil {
		return err.Error()
	}
	if name == access.AdminUser {
		return "this user is built in, has every right, and logs in by certificate only (ferry secure cert admin)"
	}
	return ""
}

// ofUser returns a change of the document that changes one existing user.
func ofUser(name string, change func(*access.User) error) func(*access.Document) error {
	return func(d *access.Document) error {
		if u := d.User(name); u != nil {
			return change(u)
		}
		return fmt.Errorf("user %s: %w; `ferry user list` shows the users", name, errNotFound)
	}
}

func (a *app) userAdd() *cobra.Command {
	c := &cobra.Command{
		Use:   "add USER",
		Short: "Add a user and print a credentials file",
		Long: "Add a user, and print a credentials file with the URL that this command uses, the CA and\n" +
			"a new token. The token cannot be shown again. If the output is a file, only its owner can\n" +
			"read it afterwards. The user anonymous stands for all clients without credentials.\n\n" + patternsHelp,
		Example: "  ferry user add billing --publish 'orders.>' --consume bills > billing.cred\n" +
			"  ferry user add prometheus --look '>' --out prometheus.cred",
	}
	var u access.User
	addRightFlags(c, &u)
	addLimitFlags(c, &u)
	token := addTokenFlags(c)
	noToken := c.Flags().Bool("no-token", false, "the user logs in by certificate (ferry secure cert --user) or password")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		u.Name = args[0]
		withToken := !*noToken && u.Name != access.AnonymousUser
		if err := mistakes(checkRights(c, &u), checkLimits(&u), token.check(c, u.Name, withToken)); err != nil {
			return err
		}
		add := func(d *access.Document) error {
			if d.User(u.Name) != nil {
				return fmt.Errorf("%w: user %s exists: `ferry user grant` adds rights, and `ferry user token` makes new credentials", client.ErrConflict, u.Name)
			}
			d.Users = append(d.Users, u)
			return nil
		}
		if withToken {
			return a.issueToken(cmd.Context(), u.Name, token, add)
		}
		return a.changeUser(cmd.Context(), u.Name, "added", add)
	}
	return a.remote(c)
}

func (a *app) userRemove() *cobra.Command {
	c := &cobra.Command{
		Use:   "remove USER",
		Short: "Remove a user and close the user's connections",
		Long: "Remove a user. The user's connections and sessions end within 2 s. Certificates with the name\n" +
			"stay refused if it is used again, until `ferry user certificates USER --allow`.\n\n" +
			"Without the user anonymous, every client needs credentials. Before you remove it, check\n" +
			"`ferry connection list --user anonymous`.",
	}
	a.addAccessForceFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.changeUser(cmd.Context(), args[0], "removed", func(d *access.Document) error {
			if !d.Remove(args[0]) {
				return fmt.Errorf("user %s: %w; `ferry user list` shows the users", args[0], errNotFound)
			}
			return nil
		})
	}
	return a.remote(c)
}

func (a *app) userGrant() *cobra.Command {
	return a.rightsCommand(&cobra.Command{
		Use:     "grant USER",
		Short:   "Give a user more rights",
		Long:    "Give a user more rights. They also apply to open connections.\n\n" + patternsHelp,
		Example: "  ferry user grant billing --consume refunds --look 'orders.>'",
	}, grant)
}

func (a *app) userRevoke() *cobra.Command {
	c := &cobra.Command{
		Use:   "revoke USER",
		Short: "Take rights from a user",
		Long: "Take rights from a user, written as `ferry user list` shows them. The user's sessions end\n" +
			"within 2 s, and unanswered operations have an unknown outcome. Go clients continue by\n" +
			"themselves with the remaining rights.",
		Example: "  ferry user revoke billing --consume refunds",
	}
	a.addAccessForceFlag(c)
	return a.rightsCommand(c, revoke)
}

// rightsCommand completes a command that changes the rights of a user by those of its flags. It prints
// the resulting rights, because a remaining pattern may include a revoked name.
func (a *app) rightsCommand(c *cobra.Command, change func(u, rights *access.User) error) *cobra.Command {
	var rights access.User
	addRightFlags(c, &rights)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := mistakes(checkRights(c, &rights)); err != nil {
			return err
		}
		if rightsText(&rights) == "" {
			return usagef("nothing to change: give --publish, --consume, --manage, --look or --admin")
		}
		now, err := a.changeAccess(cmd.Context(), ofUser(args[0], func(u *access.User) error { return change(u, &rights) }))
		if err != nil {
			return err
		}
		if a.json() {
			return printJSON(a.Out, view.UserOf(now, now.User(args[0])))
		}
		_, err = fmt.Fprintf(a.Out, "rights of %s: %s\n", args[0], orNone(rightsText(now.User(args[0]))))
		return err
	}
	return a.remote(c)
}

func grant(u, rights *access.User) error {
	u.Admin = u.Admin || rights.Admin
	for i, list := range u.Lists() {
		for _, pattern := range rights.Patterns(access.NameVerbs[i]) {
			if !slices.Contains(*list, pattern) {
				*list = append(*list, pattern)
			}
		}
	}
	return nil
}

func revoke(u, rights *access.User) error {
	var missing access.User
	had := orNone(rightsText(u))
	missing.Admin, u.Admin = rights.Admin && !u.Admin, u.Admin && !rights.Admin
	if rights.Admin && u.RabbitMQ != nil { // else the next permission from the management API could give it back
		u.RabbitMQ.Tags = except(u.RabbitMQ.Tags, []string{permission.Administrator})
	}
	for i, list := range u.Lists() {
		taken := rights.Patterns(access.NameVerbs[i])
		*missing.Lists()[i], *list = except(taken, *list), except(*list, taken)
	}
	if text := rightsText(&missing); text != "" {
		return fmt.Errorf("right %q: %w: the rights of %s are: %s", text, errNotFound, u.Name, had)
	}
	return nil
}

// except returns a copy of a list without the entries of another one.
func except(list, other []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return slices.Contains(other, s) })
}

func (a *app) userLimit() *cobra.Command {
	c := &cobra.Command{
		Use:     "limit USER",
		Short:   "Change a user's publish rate or number of connections",
		Example: "  ferry user limit billing --publish-rate 1000 --connections 20",
	}
	var limits access.User
	addLimitFlags(c, &limits)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		rate, connections := c.Flags().Changed("publish-rate"), c.Flags().Changed("connections")
		if !rate && !connections {
			return usagef("nothing to change: give --publish-rate or --connections")
		}
		if err := mistakes(checkLimits(&limits)); err != nil {
			return err
		}
		return a.changeUser(cmd.Context(), args[0], "updated", ofUser(args[0], func(u *access.User) error {
			if rate {
				u.PublishRate = limits.PublishRate
			}
			if connections {
				u.Connections = limits.Connections
			}
			return nil
		}))
	}
	return a.remote(c)
}

func (a *app) userCertificates() *cobra.Command {
	c := &cobra.Command{
		Use:   "certificates USER",
		Short: "Allow or refuse that a user logs in by certificate",
		Long: "Allow or refuse that a user logs in by certificate. A certificate has only the name of its\n" +
			"user. So when a user is removed, the certificates with that name stay refused, also for a\n" +
			"new user with the name. Tokens are not affected.\n\n" +
			"--allow lets in every certificate with the name that has not expired, including those of\n" +
			"the removed user. If one may be in the wrong hands, choose another name.",
		Example: "  ferry user certificates prometheus --allow",
	}
	allow := c.Flags().Bool("allow", false, "accept all certificates with this name, old ones too")
	refuse := c.Flags().Bool("refuse", false, "refuse them, and close their connections")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if *allow == *refuse {
			return usagef("user certificates: give either --allow or --refuse")
		}
		set, what := (*client.Conn).RefuseCertificates, "refused"
		if *allow {
			set, what = (*client.Conn).AllowCertificates, "allowed"
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if err := set(conn, ctx, args[0]); err != nil {
				return err
			}
			return a.done("certificates", args[0], what)
		})
	}
	return a.remote(c)
}

// changeUser changes the document and prints what was done to the user.
func (a *app) changeUser(ctx context.Context, name, what string, change func(*access.Document) error) error {
	if _, err := a.changeAccess(ctx, change); err != nil {
		return err
	}
	return a.done("user", name, what)
}

// tokensText returns the IDs of a user's tokens with their ends, the oldest first.
func tokensText(u *access.User) string {
	var parts []string
	for _, t := range u.Tokens {
		switch {
		case t.Expires.IsZero():
			parts = append(parts, t.ID)
		case t.Expired(time.Now()):
			parts = append(parts, t.ID+" (expired)")
		default:
			parts = append(parts, t.ID+" (until "+view.Time(t.Expires.Truncate(time.Second))+")")
		}
	}
	return strings.Join(parts, ", ")
}

func (a *app) userList() *cobra.Command {
	c := &cobra.Command{
		Use:   "list",
		Short: "List users with their rights, limits and tokens",
		Long:  "List users with their rights, limits and the IDs of their tokens, the oldest token first.\nThe built-in user admin is not listed.",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		now, err := a.readAccess(cmd.Context(), *stale)
		if err != nil {
			return err
		}
		views, rows := []view.User{}, [][]string{}
		for _, u := range now.Users {
			v, certificates := view.UserOf(now, &u), ""
			if v.CertificatesRefused {
				certificates = "refused"
			}
			views = append(views, v)
			rows = append(rows, []string{u.Name, orNone(rightsText(&u)), some(u.PublishRate), some(u.Connections), tokensText(&u), strings.Join(v.Logins, ", "), certificates})
		}
		if a.json() {
			return printJSON(a.Out, views)
		}
		return tableUsed(a.Out, []string{"USER", "RIGHTS", "PUBLISH RATE", "CONNECTIONS", "TOKENS", "LOGINS", "CERTIFICATES"}, rows)
	}
	return a.remote(c)
}
