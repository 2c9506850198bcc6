package cli

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

// requestSlack is the time after a request's deadline in which the cluster can
// report how the request ended.
const requestSlack = time.Second

// requestFlags are the flags of `ferry request`.
type requestFlags struct {
	input
	message *messageFlags
	noRetry bool
}

func (a *app) request() *cobra.Command {
	r := &requestFlags{}
	c := &cobra.Command{
		Use:   "request QUEUE [MESSAGE]",
		Short: "Publish a message and print the reply",
		Long: "Publish one message like `ferry publish`, and print the reply of a consumer of the queue,\n" +
			"for example of `ferry reply`. --timeout limits the time.\n\n" +
			"Exit codes: 7 the queue has no consumer, the request was not stored; 8 no reply in time,\n" +
			"the request may have been handled; 9 with --no-retry, the consumer was lost, the request\n" +
			"may have been handled; 14 the request was dead-lettered or removed.",
		Example: "  ferry request prices '{\"item\": 7}' --timeout 2s",
	}
	r.input.add(c)
	r.message = addMessage(c, attribute.All)
	c.Flags().BoolVar(&r.noRetry, "no-retry", false, "fail when the consumer is lost, instead of asking another one")
	c.Flag("reply-to").Usage = "queue for the reply, used by this command only: required for AMQP and HTTP workers, and for replies above 64 KiB"
	c.RunE = func(cmd *cobra.Command, args []string) error { return a.runRequest(cmd.Context(), r, args) }
	return a.remote(c)
}

func (a *app) runRequest(ctx context.Context, r *requestFlags, args []string) error {
	m, err := r.message.message()
	if err != nil {
		return err
	}
	timeout := a.flags.timeout
	if err := r.check(&m, timeout); err != nil {
		return err
	}
	if m.Body, err = a.body(r.input, args[1:]); err != nil {
		return err
	}
	opts := []client.RequestOption{client.WithRequestDeadline(timeout)}
	if r.noRetry {
		opts = append(opts, client.NoRetry())
	}
	if m.ReplyTo != "" {
		opts = append(opts, client.WithDurableReply(m.ReplyTo))
	}
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		a.noteIgnoredID(ctx, conn, args[0], m)
		ctx, cancel := context.WithTimeout(ctx, timeout+requestSlack)
		defer cancel()
		response, err := conn.Request(ctx, args[0], m, opts...)
		if err != nil {
			return err
		}
		if response.Empty {
			a.say("Note: the worker acked the request without a reply. A worker that uses AMQP or HTTP " +
				"can reply only through a queue: create one, and name it with --reply-to QUEUE.")
		}
		return a.printAnswer(args[0], response)
	})
}

// check compares the times of the message with the timeout.
func (r *requestFlags) check(m *client.Message, timeout time.Duration) error {
	switch {
	case timeout > client.MaxRequestDeadline:
		return usagef("--timeout: %v is above %v", timeout, client.MaxRequestDeadline)
	case m.Delay >= timeout:
		return usagef("--delay: %v is not before --timeout, %v", m.Delay, timeout)
	case !m.DeliverAt.IsZero() && time.Until(m.DeliverAt) >= timeout:
		return usagef("--deliver-at: it is not before --timeout, %v", timeout)
	}
	return nil
}

func (a *app) printAnswer(queue string, r *client.Response) error {
	if a.json() {
		return printJSON(a.Out, view.AnswerOf(queue, r))
	}
	if r.Empty {
		return nil
	}
	_, err := a.Out.Write(r.Body)
	if n := len(r.Body); n == 0 || r.Body[n-1] != '\n' {
		_, e := a.Out.Write([]byte{'\n'})
		err = errors.Join(err, e)
	}
	return err
}
