package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/shell"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/errtext"
)

// replyFlags are the flags of `ferry reply`.
type replyFlags struct {
	handlers    *handlerFlags
	exec        string
	echo        bool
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
			"headers like FERRY_HEADER_TENANT_ID, and the trace context TRACEPARENT and TRACESTATE\n" +
			"describe the message. Messages that expect no reply are handled too.\n\n" +
			"Exit codes of the command: 0 acks the message; 65 dead-letters it (invalid data); 75\n" +
			"returns it to the queue because a service that the command needs has failed; any other\n" +
			"returns it as failed. Its standard error is kept as the error. If the lease is\n" +
			"lost, the command is killed with its child processes. At --time-limit they get SIGTERM\n" +
			"first. The command has no terminal, and Ctrl-Z does not stop it.",
		Example: "  ferry reply prices --exec 'jq .price' --concurrency 4 --time-limit 30s\n" +
			"  ferry reply prices --echo",
	}
	f := c.Flags()
	f.StringVar(&r.exec, "exec", "", "command to run")
	f.BoolVar(&r.echo, "echo", false, "reply with the message itself")
	r.handlers = addHandlers(c)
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
		if err := mistakes(r.handlers.check(), text("content-type", r.contentType)); err != nil {
			return err
		}
		if r.consumer, err = consumer.options(); err != nil {
			return err
		}
		r.consumer = append(r.consumer, r.handlers.options()...)
		r.consumer = append(r.consumer, client.WithPrefetch(r.handlers.concurrency))
		return a.runReply(cmd.Context(), r, args[0])
	}
	return a.remote(c)
}

func (a *app) runReply(ctx context.Context, r *replyFlags, queue string) error {
	w := &responder{worker: newWorker(a), work: echo}
	if !r.echo {
		surviveBrokenPipes()
		passCommandOutput(a.Err)
		w.work = shell.Command{Line: r.exec, ContentType: r.contentType, Log: w.log, TimeLimit: r.handlers.timeLimit}.Run
	}
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		return w.run(ctx, nil, func(ctx context.Context) (*client.Consumer, error) {
			return conn.Consume(ctx, queue, w.answer, append(r.consumer, client.WithErrorFunc(w.report))...)
		})
	})
}

// responder answers messages and prints a line for each.
type responder struct {
	*worker
	work client.Responder
}

// answer does the work for a message, sends the answer, and prints the result of both.
func (w *responder) answer(ctx context.Context, d *client.Delivery) error {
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
		v.Error = errtext.Plain(err.Error())
		text = "failed: " + plainText(letters.Summary(v.Error)) // standard error has the other lines
	}
	if w.app.json() { // the worker keeps an error of its output
		_ = printJSON(w, v)
	} else {
		_, _ = fmt.Fprintf(w, "%s  %s  %s\n", v.ID, took.Round(time.Millisecond), text)
	}
	return err
}

// echo replies with the message itself.
func echo(_ context.Context, d *client.Delivery) (client.Message, error) {
	return client.Message{Body: d.Body, Header: d.Header, ContentType: d.ContentType}, nil
}
