package cli

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/shell"
	"github.com/ferrymq/ferrymq/internal/view"
)

// replyFlags are the flags of `ferry reply`.
type replyFlags struct {
	exec        string
	echo        bool
	concurrency int
	contentType string
	consumer    []client.ConsumeOption
}

func (a *app) reply() *cobra.Command {
	r := &replyFlags{}
	c := &cobra.Command{
		Use:   "reply QUEUE",
		Short: "Answer requests with a command",
		Long: "Run a shell command for each message of a queue until interrupted. The body is its\n" +
			"standard input, its standard output the reply. The variables FERRY_QUEUE, FERRY_ID,\n" +
			"FERRY_ATTEMPT, FERRY_TOKEN, FERRY_CONTENT_TYPE, FERRY_CORRELATION_ID and FERRY_SUBJECT,\n" +
			"headers like FERRY_HEADER_TENANT_ID, and the trace context TRACEPARENT and TRACESTATE.\n" +
			"describe the message. Messages that expect no reply are handled too.\n\n" +
			"Exit codes of the command: 0 acks the message; 65 dead-letters it (invalid data); 75\n" +
			"returns it to the queue because a service that the command needs has failed; any other\n" +
			"returns it as failed. The last line of standard error is the error. If the lease is\n" +
			"lost, the command is killed with its child processes. It has no terminal, and Ctrl-Z\n" +
			"does not stop it.",
		Example: "  ferry reply prices --exec 'jq .price' --concurrency 4\n" +
			"  ferry reply prices --echo",
	}
	f := c.Flags()
	f.StringVar(&r.exec, "exec", "", "command to run")
	f.BoolVar(&r.echo, "echo", false, "reply with the message itself")
	f.IntVar(&r.concurrency, "concurrency", 1, "number of messages that are handled at the same time")
	f.StringVar(&r.contentType, "content-type", "", "content type of the replies of --exec")
	consumer := addConsumer(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		var err error
		if r.echo == (r.exec != "") {
			return usagef("reply: give either --exec or --echo")
		}
		if r.echo && r.contentType != "" {
			return usagef("reply: --content-type needs --exec: --echo replies with the content type of the message")
		}
		if err := mistakes(within("concurrency", r.concurrency, 1, client.MaxConcurrency), text("content-type", r.contentType)); err != nil {
			return err
		}
		if r.consumer, err = consumer.options(); err != nil {
			return err
		}
		return a.runReply(cmd.Context(), r, args[0])
	}
	return a.remote(c)
}

func (a *app) runReply(ctx context.Context, r *replyFlags, queue string) error {
	w := &worker{app: a, log: &muteable{to: a.Err}, broke: make(chan struct{})}
	w.work = echo
	if !r.echo {
		surviveBrokenPipes()
		w.work = shell.Command{Line: r.exec, ContentType: r.contentType, Log: w.log}.Run
	}
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		defer w.log.mute()
		// An interrupt ends the command, but not the handlers that have begun.
		going := context.WithoutCancel(ctx)
		opts := append([]client.ConsumeOption{
			client.WithConcurrency(r.concurrency), client.WithPrefetch(r.concurrency), client.WithErrorFunc(w.report),
		}, r.consumer...)
		k, err := conn.Consume(going, queue, w.answer, opts...)
		if err != nil {
			return err
		}
		select {
		case <-k.Done():
			return k.Err()
		case <-ctx.Done():
		case <-w.broke:
		}
		stop, cancel := context.WithTimeout(going, a.flags.timeout)
		defer cancel()
		if err := k.Stop(stop); err != nil {
			return fmt.Errorf("stop: %w", err)
		}
		return w.failed()
	})
}

// worker answers messages and prints a line for each.
type worker struct {
	app  *app
	work client.Responder
	log  *muteable // standard error

	mu    sync.Mutex
	err   error         // of the first line that could not be written
	broke chan struct{} // closed with the first error: the command ends
}

// answer does the work for a message, sends the answer, and prints the result of both.
func (w *worker) answer(ctx context.Context, d *client.Delivery) error {
	began := time.Now()
	m, err := w.work(ctx, d)
	took := time.Since(began)
	if err == nil {
		if err = d.Respond(ctx, m); err != nil {
			err = fmt.Errorf("answer not sent: %w", err)
		}
	}
	v := view.Work{Queue: d.Queue, ID: d.ID.String(), Attempt: d.Attempt, Millis: took.Milliseconds()}
	text := "worked"
	if err != nil {
		v.Error = oneLine(err)
		text = "failed: " + plainText(v.Error)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	var wrote error
	if w.app.json() {
		wrote = printJSON(w.app.Out, v)
	} else {
		_, wrote = fmt.Fprintf(w.app.Out, "%s  %s  %s\n", v.ID, took.Round(time.Millisecond), text)
	}
	if wrote != nil && w.err == nil {
		w.err = wrote
		close(w.broke)
	}
	return err
}

// report prints an error that belongs to no message.
func (w *worker) report(err error) {
	_, _ = fmt.Fprintln(w.log, "ferry:", oneLine(err)) // an error of standard error is ignored
}

func (w *worker) failed() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// echo replies with the message itself.
func echo(_ context.Context, d *client.Delivery) (client.Message, error) {
	return client.Message{Body: d.Body, Header: d.Header, ContentType: d.ContentType}, nil
}
