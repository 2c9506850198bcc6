package cli

import (
	"context"
	"fmt"
	"iter"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// changeBinding completes a command whose arguments and flags name a binding. done is for the output.
func (x exchangeCommands) changeBinding(c *cobra.Command, done string, change func(context.Context, *client.Conn, client.Binding) error) *cobra.Command {
	var b client.Binding
	f := c.Flags()
	f.StringVar(&b.Key, "key", "", "routing key; for a topic exchange, * matches one word and # any number of words; for x-consistent-hash, a weight")
	f.BoolVar(&b.ToExchange, "to-exchange", false, "the destination is an exchange, not a queue")
	arguments := f.String("arguments", "{}", "JSON object: the headers that a headers exchange compares, and x-match")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		b.Source, b.Destination = args[0], args[1]
		if err := mistakes(bad("arguments", faultOf(b.Arguments.UnmarshalJSON([]byte(*arguments)))),
			bad("key", atMost(len(b.Key), api.MaxBindingKeyBytes))); err != nil {
			return err
		}
		return x.a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if err := change(ctx, conn, b); err != nil {
				return err
			}
			if x.a.json() {
				return printJSON(x.a.Out, map[string]any{"binding": view.BindingOf(client.BindingInfo{Binding: b}), "done": done})
			}
			_, err := fmt.Fprintf(x.a.Out, "%s %s: exchange %s, key %q\n", destinationText(b), done, b.Source, b.Key)
			return err
		})
	}
	return x.a.remote(c)
}

func destinationText(b client.Binding) string {
	if b.ToExchange {
		return "exchange " + b.Destination
	}
	return "queue " + b.Destination
}

func (x exchangeCommands) bind() *cobra.Command {
	return x.changeBinding(&cobra.Command{
		Use:   "bind EXCHANGE DESTINATION",
		Short: "Pass messages of an exchange to a queue or another exchange",
		Long: "Bind a queue, or with --to-exchange another exchange. Both ends must exist, in one shard.\n" +
			"An existing binding is no error, and you become its owner.",
		Example: "  ferry exchange bind orders invoices --key 'order.*.paid'\n" +
			"  ferry exchange bind amq.headers reports --arguments '{\"x-match\": \"any\", \"format\": \"pdf\"}'",
	}, "bound", func(ctx context.Context, conn *client.Conn, b client.Binding) error { return conn.Bind(ctx, b) })
}

func (x exchangeCommands) unbind() *cobra.Command {
	return x.changeBinding(&cobra.Command{
		Use:   "unbind EXCHANGE DESTINATION",
		Short: "Remove a binding",
		Long:  "Remove the binding with this key and these arguments. The exit code is 3 if there is none.",
	}, "unbound", func(ctx context.Context, conn *client.Conn, b client.Binding) error {
		list := func(f client.BindingFilter) iter.Seq2[client.BindingInfo, error] { return conn.Bindings(ctx, f) }
		existed, err := conn.Internal().UnbindIfBound(ctx, view.AsStored(b, list))
		if err == nil && !existed {
			err = fmt.Errorf("unbind %q: %w: %s has no binding with this key and these arguments; `%v` lists them",
				b.Source, client.ErrNotFound, destinationText(b), remedy.Ferry("exchange bindings", b.Source))
		}
		return err
	})
}

func (x exchangeCommands) bindings() *cobra.Command {
	c := &cobra.Command{
		Use:   "bindings [EXCHANGE]",
		Short: "List the bindings of an exchange, or of all",
	}
	var filter client.BindingFilter
	f := c.Flags()
	f.StringVar(&filter.Destination, "to", "", "only those to this queue")
	f.BoolVar(&filter.ToExchange, "to-exchange", false, "--to names an exchange, not a queue")
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := mistakes(name(f, "to")); err != nil {
			return err
		}
		if filter.ToExchange && filter.Destination == "" {
			return usagef("--to-exchange: it needs --to")
		}
		if len(args) > 0 {
			filter.Source = args[0]
		}
		return x.a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			bindings, rows := []view.Binding{}, [][]string{}
			for info, err := range conn.Bindings(ctx, filter, x.a.readOptions(*stale)...) {
				if err != nil {
					return err
				}
				b, state := view.BindingOf(info), "active"
				if b.Stopped {
					state = "stopped"
				} else if b.NoQueue {
					state = "no queue"
				}
				bindings = append(bindings, b)
				rows = append(rows, []string{b.Source, destinationText(info.Binding), b.Key, string(b.Arguments), b.Owner, state})
			}
			if x.a.json() {
				return printJSON(x.a.Out, bindings)
			}
			return table(x.a.Out, []string{"EXCHANGE", "DESTINATION", "KEY", "ARGUMENTS", "OWNER", "STATE"}, rows)
		})
	}
	return x.a.remote(c)
}
