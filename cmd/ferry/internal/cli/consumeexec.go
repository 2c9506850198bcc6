package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/shell"
	"github.com/ferrymq/ferrymq/transport/api"
)

// execFlags are the flags of `ferry consume --exec`.
type execFlags struct {
	*handlerFlags
	flags *pflag.FlagSet
	line  string
	batch client.BatchOptions
}

func addExec(c *cobra.Command) *execFlags {
	e := &execFlags{handlerFlags: addHandlers(c), flags: c.Flags()}
	e.flags.StringVar(&e.line, "exec", "", "run this command for each message, and settle it by the exit code")
	e.flags.IntVar(&e.batch.Size, "batch", 0, "with --exec: run the command once for up to this number of messages")
	e.flags.DurationVar(&e.batch.Wait, "batch-wait", time.Second, "with --batch: how long to wait for more messages after the first")
	return e
}

func (e *execFlags) check(f *consumeFlags) error {
	given := e.flags.Changed
	switch {
	case given("exec") && e.line == "":
		return usagef("--exec: the command is empty")
	case e.line == "" && (given("concurrency") || given("time-limit") || given("batch") || given("batch-wait")):
		return usagef("consume: --concurrency, --time-limit, --batch and --batch-wait need --exec")
	case e.line != "" && f.settleBy != "":
		return usagef("consume: --%s cannot be used with --exec, whose exit code settles the messages", f.settleBy)
	case given("batch-wait") && !given("batch"):
		return usagef("--batch-wait: it needs --batch")
	case !given("batch"):
		return e.handlerFlags.check()
	case given("prefetch") && f.prefetch < e.batch.Size:
		return usagef("--prefetch: %d is less than --batch, %d", f.prefetch, e.batch.Size)
	}
	return mistakes(e.handlerFlags.check(),
		within("batch", e.batch.Size, 1, client.MaxPrefetch), within("batch-wait", e.batch.Wait, 0, client.MaxBatchWait))
}

// runExec runs a command for each message or batch.
func (a *app) runExec(ctx context.Context, f *consumeFlags, e *execFlags, queue string) error {
	surviveBrokenPipes()
	passCommandOutput(a.Out)
	passCommandOutput(a.Err)
	x := &executor{worker: newWorker(a), flags: f, batched: e.batch.Size > 0, done: make(chan struct{})}
	x.command = shell.Command{Line: e.line, Log: x.log, TimeLimit: e.timeLimit}
	batch := client.BatchOptions{Size: 1}
	if x.batched {
		batch = e.batch
	}
	if f.count > 0 {
		batch.Size = int(min(uint64(batch.Size), f.count))
	}
	x.idle = newIdleness(f.idle+batch.Wait, a.flags.timeout) // it does not see the messages that a batch collects
	opts := append(e.options(), client.WithErrorFunc(x.report), client.WithAttachedFunc(x.idle.setAttached))
	opts = append(opts, f.consumer...)
	if e.flags.Changed("prefetch") {
		opts = append(opts, client.WithPrefetch(f.prefetch))
	}
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		watching, cancel := context.WithCancel(ctx)
		var watcher sync.WaitGroup
		var unavailable error
		err := x.run(ctx, x.done, func(ctx context.Context) (*client.Consumer, error) {
			k, err := conn.ConsumeBatches(ctx, queue, batch, x.handle, opts...)
			if err == nil && !f.follow {
				watcher.Go(func() { unavailable = x.endWhenIdle(watching, conn, queue) })
			}
			return k, err
		})
		cancel()
		watcher.Wait()
		if err = errors.Join(err, unavailable); err != nil || f.follow {
			return err
		}
		return errors.Join(ctx.Err(), x.failures())
	})
}

// executor runs the commands of `ferry consume --exec`, and decides when it ends.
type executor struct {
	*worker
	flags   *consumeFlags
	command shell.Command
	batched bool
	idle    *idleness
	done    chan struct{} // closed with ending: no more commands start

	counts  sync.Mutex
	ending  bool
	running int    // commands
	started uint64 // messages
	worked  uint64 // messages whose command succeeded
}

// handle is a client.BatchHandler. Without --batch, a batch is one message.
func (x *executor) handle(ctx context.Context, batch []*client.Delivery) error {
	n := x.begin(len(batch))
	giveBack(batch[n:], client.ReasonUnstarted)
	batch = batch[:n]
	if n == 0 {
		return nil
	}
	err := x.execute(ctx, batch)
	if err == nil && errors.Is(context.Cause(ctx), client.ErrTimeLimit) { // the client fails the messages
		err = context.Cause(ctx)
	}
	defer x.end(n, err)
	switch {
	case err == nil:
	case x.failed() != nil: // the output is broken, which is not the fault of the messages
		giveBack(batch, client.ReasonShutdown)
	case x.batched:
		x.report(fmt.Errorf("batch of %s from %s: %w", api.Count(n, "message"), batch[0].ID, err))
	default:
		x.report(fmt.Errorf("message %s: %w", batch[0].ID, err))
	}
	return err
}

func giveBack(batch []*client.Delivery, reason client.Reason) {
	for _, d := range batch {
		d.NackAsync(nil, client.WithReason(reason))
	}
}

func (x *executor) execute(ctx context.Context, batch []*client.Delivery) error {
	if !x.batched {
		return x.command.Handle(ctx, batch[0], x)
	}
	var input bytes.Buffer
	lines := bufio.NewWriter(&input)
	for _, d := range batch {
		if err := x.app.printDelivery(lines, d); err != nil {
			return err
		}
	}
	if err := lines.Flush(); err != nil {
		return err
	}
	return x.command.HandleBatch(ctx, batch[0].Queue, len(batch), &input, x)
}

// begin returns how many of n messages a command may get. Unless that is 0, the caller calls end.
func (x *executor) begin(n int) int {
	x.counts.Lock()
	defer x.counts.Unlock()
	if x.ending {
		return 0
	}
	if most := x.flags.count; most > 0 {
		n = int(min(uint64(n), most-x.started))
	}
	x.running++
	x.started += uint64(n)
	if x.ending = x.started == x.flags.count; x.ending {
		close(x.done)
	}
	return n
}

func (x *executor) end(n int, err error) {
	x.idle.came()
	x.counts.Lock()
	defer x.counts.Unlock()
	if err == nil {
		x.worked += uint64(n)
	}
	x.running--
}

// endWhenIdle ends the command when no message has come for --idle since the last command ended.
func (x *executor) endWhenIdle(ctx context.Context, conn *client.Conn, queue string) error {
	for {
		wait, err := x.idle.check(ctx, conn, queue)
		if ctx.Err() != nil {
			return nil
		}
		if wait == 0 && x.endUnlessBusy() {
			return err
		}
		select {
		case <-time.After(max(wait, lastLook)):
		case <-x.idle.changed:
		case <-ctx.Done():
			return nil
		}
	}
}

func (x *executor) endUnlessBusy() bool {
	x.counts.Lock()
	defer x.counts.Unlock()
	if x.running > 0 || x.ending {
		x.idle.came()
		return false
	}
	x.ending = true
	close(x.done)
	return true
}

// failures returns an error if a command has failed. So has one that has not ended: the consumer has abandoned
// it at its time limit.
func (x *executor) failures() error {
	x.counts.Lock()
	defer x.counts.Unlock()
	if x.worked == x.started {
		return nil
	}
	return fmt.Errorf("the command failed for %d of %s", x.started-x.worked, api.Count(x.started, "message"))
}
