package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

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
		return fmt.Sprintf("closed: %s since the last ack, %d in a row downstream", api.Count(b.Failures, "failure"), b.Downstream)
	case client.BreakerOpen.String():
		if b.ByHand {
			return "open, by hand: until it is closed"
		}
		return fmt.Sprintf("open until the next probe at about %s, after a pause of %s", orNone(b.Until), millisText(b.OpenMillis))
	case client.BreakerHalfOpen.String():
		if b.Probes == 0 {
			return "half open, the next message is a probe"
		}
		return "half open: " + api.Count(b.Probes, "probe") + " sent"
	}
	return b.State
}

// consumerBreakerText describes the breaker of a consumer that gets only probes. For others it returns "".
func consumerBreakerText(b client.BreakerInfo, now time.Time) string {
	if when := view.NextProbe(b, now); when != "" {
		return b.State.String() + ", next probe " + when
	}
	return ""
}

func (a *app) breaker() *cobra.Command {
	return group("breaker", "Show, open and close circuit breakers of queues",
		a.breakerShow(), a.breakerSet(true), a.breakerSet(false))
}

func (a *app) breakerShow() *cobra.Command {
	c := &cobra.Command{
		Use:   "show QUEUE",
		Short: "Show a queue's circuit breaker",
		Long: "Show a queue's circuit breaker. It is open during the pause between two probes, and half open\n" +
			"while a probe waits for a message or a consumer. Any ack closes it, unless it was opened by hand.\n" +
			"`ferry consumer list` shows the breakers of single consumers.",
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
		c.Use, c.Short = "close QUEUE", "Close the circuit breakers of a queue and its consumers"
		act, done = (*client.Conn).CloseBreaker, "closed"
	}
	return a.actOnQueue(c, act, "breaker "+done)
}
