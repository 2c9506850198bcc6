package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// explainMissing makes a command say which of its queues, topics and exchanges is missing, and what to do.
func (a *app) explainMissing(c *cobra.Command) {
	run := c.RunE
	if c.Flags().Lookup("credentials") == nil {
		return
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		err := run(c, args)
		named := a.names
		missing := exitCode(err) == ExitNotFound
		if missing && c.Parent().Name() == "topic" && len(args) > 0 {
			named = []typedName{{text: args[0], word: "TOPIC"}}
		}
		// A user with rights in only one vhost is refused before the name is looked up.
		e, _ := errors.AsType[*client.Error](err)
		denied := e != nil && e.Code == api.CodeDenied && e.Op != "dial"
		if named == nil || (!missing && !denied) {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.flags.timeout)
		defer cancel()
		conn, dialErr := a.connect(ctx, silently)
		if dialErr != nil {
			return err
		}
		defer conn.Close() // it has only read
		advice := a.vhostAdvice(ctx, conn, c)
		// Only the leader knows that a name is free, and --stale must not wait for one.
		stale, _ := c.Flags().GetBool("stale") // false if the command lacks the flag
		if advice == "" && missing && !stale && c.Name() != "create" {
			advice = a.createAdvice(ctx, conn, c, named)
		}
		return fmt.Errorf("%w%s", err, advice)
	}
}

// createAdvice returns the end of an error's text about the first name that is missing, or "". It asks
// the cluster, because "not found" can also mean a message or a binding.
func (a *app) createAdvice(ctx context.Context, conn *client.Conn, c *cobra.Command, named []typedName) string {
	for _, n := range named {
		if n.word == "SOURCE" { // it can be of any kind, and the error says which is missing
			continue
		}
		kind, native := n.kind(c), n.text
		name, isDLQ := n.text, false
		if kind == "queue" {
			name, isDLQ = strings.CutSuffix(n.text, api.DeadLetterSuffix) // it exists as long as its queue
		}
		if a.vhost != "" {
			native = a.vhost.Map(n.text)
		}
		if !isFree(ctx, conn, kind, native) || (isDLQ && a.vhost != "" && !isFree(ctx, conn, kind, a.vhost.Map(name))) {
			continue
		}
		if kind != "exchange" && isSNSTopic(ctx, conn, native) {
			return fmt.Sprintf("; %q is a topic of SNS, which is stored as an exchange: publish through SNS, and see it with `%s`",
				n.text, remedy.Ferry("exchange show", native))
		}
		way, command := "create it", remedy.Ferry(kind+" create", n.text)
		if isDLQ || slices.Contains([]string{"delete", "purge", "unbind"}, c.Name()) {
			way, command = "check the name", remedy.Ferry(kind+" list")
		}
		if a.vhost != "" {
			command = command.Flag("--vhost", string(a.vhost))
		}
		return fmt.Sprintf("; there is no %s %q: %s with `%s`", kind, n.text, way, command)
	}
	return ""
}

func isSNSTopic(ctx context.Context, conn *client.Conn, name string) bool {
	e, err := conn.Exchange(ctx, name)
	return err == nil && e.Labels[snstopic.Label] != ""
}

// isFree reports whether the cluster says that a name is unused. Queues and topics share their names.
func isFree(ctx context.Context, conn *client.Conn, kind, name string) bool {
	if kind == "exchange" {
		_, err := conn.Exchange(ctx, name)
		return errors.Is(err, client.ErrNotFound)
	}
	if _, err := conn.Queue(ctx, name); !errors.Is(err, client.ErrNotFound) {
		return false
	}
	_, err := conn.Topic(ctx, name)
	return errors.Is(err, client.ErrNotFound)
}
