package cli

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/shell"
)

// handlerFlags are the flags of the commands that run something for each message.
type handlerFlags struct {
	concurrency int
	timeLimit   time.Duration
}

func addHandlers(c *cobra.Command) *handlerFlags {
	h := &handlerFlags{}
	c.Flags().IntVar(&h.concurrency, "concurrency", 1, "number of commands that run at the same time")
	c.Flags().DurationVar(&h.timeLimit, "time-limit", 0, "fail a command after this time: SIGTERM, and 5s later SIGKILL; 0: no limit")
	return h
}

func (h *handlerFlags) check() error {
	var limit error
	if h.timeLimit != 0 {
		limit = within("time-limit", h.timeLimit, time.Millisecond, client.MaxTimeLimit)
	}
	return mistakes(within("concurrency", h.concurrency, 1, client.MaxConcurrency), limit)
}

func (h *handlerFlags) options() []client.ConsumeOption {
	opts := []client.ConsumeOption{client.WithConcurrency(h.concurrency)}
	if h.timeLimit > 0 { // package shell ends the command; this frees the message if printing blocks after that
		opts = append(opts, client.WithTimeLimit(min(h.timeLimit+shell.EndsWithin, client.MaxTimeLimit)))
	}
	return opts
}

// worker runs the consumer of such a command. Its handlers print by writing to it.
type worker struct {
	app *app
	log *muteable // standard error

	mu    sync.Mutex
	err   error         // of the first write that failed
	broke chan struct{} // closed with that error: the command ends
}

func newWorker(a *app) *worker {
	return &worker{app: a, log: &muteable{to: a.Err}, broke: make(chan struct{})}
}

// run starts a consumer, and stops it after an interrupt, when the output breaks, or when done is closed.
// Handlers that have begun may finish: in the first two cases only within --timeout.
func (w *worker) run(ctx context.Context, done <-chan struct{}, start func(context.Context) (*client.Consumer, error)) error {
	defer w.log.mute()
	going := context.WithoutCancel(ctx)
	k, err := start(going)
	if err != nil {
		return err
	}
	stopped := make(chan error, 1)
	for waits := true; waits; {
		select {
		case <-done:
			done = nil
			go func() { stopped <- k.Stop(going) }() // it ends with the consumer
		case err := <-stopped:
			return cmp.Or(err, w.failed())
		case <-k.Done():
			return cmp.Or(k.Err(), k.Stop(going), w.failed())
		case <-ctx.Done():
			waits = false
		case <-w.broke:
			waits = false
		}
	}
	stop, cancel := context.WithTimeout(going, w.app.flags.timeout)
	defer cancel()
	if err := k.Stop(stop); err != nil {
		return fmt.Errorf("stop: %w", err)
	}
	return w.failed()
}

// Write writes to standard output. An error ends the command.
func (w *worker) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n, err := w.app.Out.Write(p)
	if err != nil && w.err == nil {
		w.err = err
		close(w.broke)
	}
	return n, err
}

// report prints an error on standard error.
func (w *worker) report(err error) {
	_, _ = fmt.Fprintln(w.log, "ferry:", plainText(oneLine(err))) // an error of standard error is ignored
}

func (w *worker) failed() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}
