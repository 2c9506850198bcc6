package cli

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) groups() *cobra.Command {
	return group("group", "Change message groups", a.groupResume())
}

func (a *app) groupResume() *cobra.Command {
	c := &cobra.Command{
		Use:   "resume QUEUE GROUP",
		Short: "Resume a message group that is parked because its first message was dead-lettered",
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			n, err := conn.ResumeGroup(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			if a.json() {
				return printJSON(a.Out, map[string]any{"queue": args[0], "group": args[1], "done": "resumed", "messages": n})
			}
			_, err = fmt.Fprintf(a.Out, "group %s of queue %s resumed: %s\n", args[1], args[0], api.Count(n, "message"))
			return err
		})
	}
	return a.remote(c)
}

func (a *app) tenant() *cobra.Command {
	return group("tenant", "Change tenants of fair queues", a.tenantWeight())
}

func (a *app) tenantWeight() *cobra.Command {
	c := &cobra.Command{
		Use:   "weight QUEUE TENANT N",
		Short: "Set how many messages a tenant gets in its turn, 1 to 1000",
		Long: "Set how many messages a tenant gets in its turn, 1 to 1000 (default 1). `ferry queue\n" +
			"show` lists the weights. The tenant '' stands for messages without a tenant.",
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		weight, err := strconv.Atoi(args[2])
		if err != nil || weight < 1 || weight > client.MaxTenantWeight {
			return usagef("tenant weight: N %q is no number within 1 and %d", args[2], client.MaxTenantWeight)
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if err := conn.SetTenantWeight(ctx, args[0], args[1], weight); err != nil {
				return err
			}
			if a.json() {
				return printJSON(a.Out, map[string]any{"queue": args[0], "tenant": args[1], "done": "weighted", "weight": weight})
			}
			_, err := fmt.Fprintf(a.Out, "tenant %s of queue %s has weight %d\n", tenantText(args[1]), args[0], weight)
			return err
		})
	}
	return a.remote(c)
}

// breakerText describes a breaker in one line.
func breakerText(b view.Breaker) string {
	text := breakerStateText(b)
	switch {
	case b.Cause != "":
		text += ": " + b.Cause
	case b.LastError != "":
		text += "; last error: " + b.LastError
	}
	return plainText(text) // clients choose the error
}

func breakerStateText(b view.Breaker) string {
	switch b.State {
	case client.BreakerClosed.String():
		return fmt.Sprintf("closed: %d of the last %d attempts failed, %d in a row downstream", b.Failures, b.Outcomes, b.Downstream)
	case client.BreakerOpen.String():
		if b.ByHand {
			return "open, by hand: until it is closed"
		}
		return fmt.Sprintf("open until about %s, for %s", orNone(b.Until), millisText(b.OpenMillis))
	case client.BreakerHalfOpen.String():
		return "half open: " + api.Count(b.Probes, "trial message") + " now"
	}
	return b.State
}

func (a *app) breaker() *cobra.Command {
	return group("breaker", "Show, open and close circuit breakers of queues",
		a.breakerShow(), a.breakerSet(true), a.breakerSet(false))
}

func (a *app) breakerShow() *cobra.Command {
	c := &cobra.Command{
		Use:   "show QUEUE",
		Short: "Show a queue's circuit breaker",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			info, err := conn.Queue(ctx, args[0], a.readOptions(*stale)...)
			if err != nil {
				return err
			}
			v := view.BreakerOf(info.Breaker)
			if a.json() {
				return printJSON(a.Out, view.QueueBreaker{Queue: args[0], Breaker: v})
			}
			_, err = fmt.Fprintf(a.Out, "breaker of %s is %s\n", args[0], breakerText(v))
			return err
		})
	}
	return a.remote(c)
}

func (a *app) breakerSet(open bool) *cobra.Command {
	c := &cobra.Command{
		Use:   "open QUEUE",
		Short: "Open a queue's circuit breaker: deliveries stop until it is closed",
	}
	act, done := (*client.Conn).OpenBreaker, "opened"
	if !open {
		c.Use, c.Short = "close QUEUE", "Close a queue's circuit breaker and reset its counters"
		act, done = (*client.Conn).CloseBreaker, "closed"
	}
	return a.actOnQueue(c, act, "breaker "+done)
}
