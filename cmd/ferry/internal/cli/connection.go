package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/access"
)

func (a *app) connection() *cobra.Command {
	return group("connection", "List and close connections of clients", a.connectionList(), a.connectionClose())
}

func (a *app) connectionList() *cobra.Command {
	c := &cobra.Command{
		Use:   "list",
		Short: "List the clients of all nodes",
		Long: "List the clients of all nodes. Those with the oldest lease come first.\n" +
			"NAME is set by the program (client.WithName in Go). HELD counts messages that its\n" +
			"consumers got and have not settled, and OLDEST is how long it has had the first of\n" +
			"them. Speeds are messages a second in the last 10 to 20 s. A client of AMQP 1.0 has the\n" +
			"DOOR amqp-1.0, and its links count as CHANNELS.",
	}
	stale := staleFlag(c)
	user := c.Flags().String("user", "", "only the clients of this user; anonymous: those without credentials")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := access.CheckUserName(*user); err != nil && c.Flags().Changed("user") {
			return bad("user", err.Error())
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			var missing []client.MissingNode
			var list []client.ConnectionInfo
			for i, err := range conn.Internal().ConnectionsOf(ctx, *user, append(a.readOptions(*stale), client.MissingNodes(&missing))...) {
				if err != nil {
					return err
				}
				list = append(list, i)
			}
			slices.SortStableFunc(list, func(a, b client.ConnectionInfo) int { return longestFirst(a.HeldSince, b.HeldSince) })
			now, views, rows := time.Now(), []view.Connection{}, [][]string{}
			for _, i := range list {
				views = append(views, view.ConnectionOf(i))
				user := i.User
				if i.Person != "" {
					user += " (" + i.Person + ")"
				}
				rows = append(rows, []string{i.ID, i.Name, user, i.Addr, agoText(i.Since, now), strconv.Itoa(i.Consumers), strconv.Itoa(i.Held),
					agoText(i.HeldSince, now), speedText(i.Speed), speedText(i.PublishSpeed), doorText(i), some(uint64(i.Channels))})
			}
			a.warnMissing(missing)
			if a.json() {
				return printJSON(a.Out, views)
			}
			return table(a.Out, []string{"CONNECTION", "NAME", "USER", "ADDRESS", "AGE", "CONSUMERS", "HELD", "OLDEST", "SETTLED/S", "PUBLISHED/S", "DOOR", "CHANNELS"}, rows)
		})
	}
	return a.remote(c)
}

func (a *app) connectionClose() *cobra.Command {
	c := &cobra.Command{
		Use:   "close CONNECTION",
		Short: "Close a connection and give its messages to other consumers",
		Long: "Close a connection. The messages that its consumers hold go to others at once, and count\n" +
			"no failure. `ferry connection list` shows the name of each CONNECTION, like node1/17.\n" +
			"Most programs connect again, and get other messages: stop a program that must not.",
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if err := conn.CloseConnection(ctx, args[0]); err != nil {
				return err
			}
			return a.done("connection", args[0], "closed")
		})
	}
	return a.remote(c)
}

// longestFirst orders the times since when clients have had a message. Clients without one
// come last.
func longestFirst(a, b time.Time) int {
	if a.IsZero() || b.IsZero() {
		return cmp.Compare(b.Unix(), a.Unix())
	}
	return a.Compare(b)
}

// doorText returns one word, because scripts split the table at spaces.
func doorText(i client.ConnectionInfo) string {
	if i.Container != "" {
		return i.Door + "-1.0"
	}
	return i.Door
}

func speedText(perSecond float64) string { return strconv.FormatFloat(perSecond, 'f', 1, 64) }

// warnMissing prints which nodes did not describe their clients.
func (a *app) warnMissing(missing []client.MissingNode) {
	for _, m := range missing {
		fmt.Fprintf(a.Err, "Incomplete: %s.\n", plainText(m.Text))
	}
}
