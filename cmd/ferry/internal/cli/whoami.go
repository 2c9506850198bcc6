package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

func whoamiCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "whoami",
		Short: "Show your user, your rights and the node that answers",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			id, err := conn.Identity(ctx, a.readOptions(*stale)...)
			if err != nil {
				return err
			}
			if a.json() {
				return printJSON(a.Out, view.IdentityOf(id))
			}
			return fields(a.Out, identityFields(id, &a.flags.target)...)
		})
	}
	return a.remote(c)
}

func identityFields(id client.Identity, t *target) []string {
	pairs := []string{"User", id.User}
	if id.Login != "" {
		pairs = append(pairs, "Login", loginText(id))
	}
	if id.Login == client.LoginOIDC {
		pairs = append(pairs, "Person", id.Person, "Subject", id.Subject, "Issuer", id.Issuer)
	}
	if t.credentials != "" {
		pairs = append(pairs, "Credentials", t.credentials+" (from "+t.credentialsFrom.name("credentials", credentialsVariable)+")")
	}
	if u := id.Rights; id.WithoutUsers {
		pairs = append(pairs, "Rights", "all, because the cluster has no users")
	} else {
		pairs = append(pairs, "Rights", orNone(rightsText(u)))
		if u.PublishRate > 0 {
			pairs = append(pairs, "Publish rate", api.Count(u.PublishRate, "message")+" a second at each node")
		}
		if u.Connections > 0 {
			pairs = append(pairs, "Connections", some(u.Connections)+" at each node")
		}
	}
	pairs = append(pairs, "Node", id.Node, "URL", t.url)
	for i := range pairs {
		pairs[i] = plainText(pairs[i])
	}
	return pairs
}

func loginText(id client.Identity) string {
	switch {
	case id.Login == client.LoginNone:
		return "without credentials"
	case id.Login == client.LoginOIDC:
		return "single sign-on, expires " + view.Time(id.TokenExpires)
	case id.Login != client.LoginToken:
		return string(id.Login)
	case id.TokenExpires.IsZero():
		return "token " + id.TokenID
	}
	return "token " + id.TokenID + ", expires " + view.Time(id.TokenExpires)
}
