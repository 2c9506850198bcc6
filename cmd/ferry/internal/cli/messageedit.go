package cli

import (
	"context"
	"fmt"
	"maps"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
)

type editFlags struct {
	input
	header, removeHeader []string
	keepBody             bool
}

func (a *app) messageEdit() *cobra.Command {
	e := &editFlags{}
	c := &cobra.Command{
		Use:   "edit QUEUE ID [MESSAGE]",
		Short: "Change the body or headers of a message",
		Long: "Change a message or dead letter that no consumer holds, in one step. The new body is the\n" +
			"argument, the whole of --file, or the whole of standard input.\n\n" +
			"The message keeps its position, its other headers, its times and its attempts. It gets a\n" +
			"new ID, which the command prints. `ferry trace` links the two IDs.",
		Example: "  ferry message edit orders.dlq 0-17-3 --file order.json\n" +
			"  ferry message edit orders 0-17-3 --keep-body --header region=eu",
	}
	e.input.add(c)
	c.Flags().StringArrayVar(&e.header, "header", nil, "set a header, as name=value; may be repeated")
	c.Flags().StringArrayVar(&e.removeHeader, "remove-header", nil, "remove the header with this name; may be repeated")
	c.Flags().BoolVar(&e.keepBody, "keep-body", false, "change only headers")
	c.RunE = func(cmd *cobra.Command, args []string) error { return a.runEdit(cmd.Context(), e, args) }
	return a.remote(c)
}

// editBody returns the new body, or nil with --keep-body. It refuses an empty standard input,
// because a script that forgot the body would destroy the old one.
func (a *app) editBody(e *editFlags, args []string) ([]byte, error) {
	given := len(args) > 0 || e.flags.Changed("file")
	if e.keepBody {
		if given || len(e.header)+len(e.removeHeader) == 0 {
			return nil, usagef("message edit: --keep-body needs --header or --remove-header, and no body")
		}
		return nil, nil
	}
	body, err := a.body(e.input, args)
	if err == nil && !given && len(body) == 0 {
		return nil, usagef("message edit: standard input is empty: give a body, '' for an empty one, or --keep-body")
	}
	return body, err
}

func (a *app) runEdit(ctx context.Context, e *editFlags, args []string) error {
	queue := args[0]
	ref, err := parseRef(args[1])
	if err != nil {
		return err
	}
	set, err := parseHeaders(e.header)
	if err != nil {
		return err
	}
	body, err := a.editBody(e, args[2:])
	if err != nil {
		return err
	}
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		old, err := readMessage(ctx, conn, queue, ref)
		if err != nil {
			return err
		}
		m := *old.Message
		if !e.keepBody {
			m.Body = body
		}
		if m.Header == nil {
			m.Header = client.Header{}
		}
		for _, name := range e.removeHeader {
			delete(m.Header, name)
		}
		maps.Copy(m.Header, set)
		edited, err := conn.EditMessage(ctx, queue, old.MessageRef, m)
		if err != nil {
			return err
		}
		if a.json() {
			return printJSON(a.Out, map[string]any{"queue": queue, "id": edited.ID.String(), "place": edited.Place, "replaces": ref.ID.String()})
		}
		_, err = fmt.Fprintf(a.Out, "edited message %v of queue %s: its ID is now %v\n", ref.ID, queue, edited.ID)
		return err
	})
}

// readMessage returns a message of a queue with its content.
func readMessage(ctx context.Context, conn *client.Conn, queue string, ref client.MessageRef) (client.BrowsedMessage, error) {
	for m, err := range conn.BrowseMessages(ctx, queue, client.Filter{IDs: []client.MessageID{ref.ID}, After: max(ref.Place, 1) - 1}) {
		if err != nil {
			return m, err
		}
		return m, m.Err
	}
	return client.BrowsedMessage{}, fmt.Errorf("message %v of queue %s: %w", ref.ID, queue, client.ErrNotFound)
}
