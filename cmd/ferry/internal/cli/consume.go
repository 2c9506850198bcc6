package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

// consumeFlags are the flags of `ferry consume`.
type consumeFlags struct {
	count      uint64
	follow     bool
	ack        bool
	noAck      bool
	prefetch   int
	idle       time.Duration
	nack       string
	reject     string
	delay      time.Duration
	downstream bool
	shutdown   bool
	settleBy   string // name of the flag that settles messages, "" for the default
	consumer   []client.ConsumeOption
}

const (
	consumePrefetch = 256
	maxIdle         = 10 * 366 * 24 * time.Hour

	settleNack   = "nack"
	settleReject = "reject"
)

func (a *app) consume() *cobra.Command {
	f := &consumeFlags{}
	c := &cobra.Command{
		Use:   "consume QUEUE",
		Short: "Print and ack messages, or run a command for them",
		Long: "Print each message on a line and ack it after that. Without --follow the command ends\n" +
			"when no message has come for --idle; with --count after that number of messages. With\n" +
			"--no-ack the queue deletes a message on delivery (at most once); with --ack=false\n" +
			"messages return to the queue when the command ends.\n\n" +
			"--nack returns each message to the queue for a retry, --reject dead-letters it.\n\n" +
			"--exec runs a shell command for each message instead, as `ferry reply` does, but its output\n" +
			"is printed and is no reply. With --batch it runs once for several messages, and reads them\n" +
			"on its standard input as this command would print them: use -o json if bodies have line\n" +
			"ends. Its exit code then settles all of them. A message that has failed twice runs alone.",
		Example: "  ferry consume orders --follow -o json\n" +
			"  ferry consume orders --count 1 --reject 'no such customer'\n" +
			"  ferry consume events --follow --exec ./load --batch 500 --batch-wait 5s --time-limit 1m",
	}
	flags := c.Flags()
	flags.Uint64VarP(&f.count, "count", "n", 0, "end after this number of messages; 0: no limit")
	flags.BoolVar(&f.follow, "follow", false, "wait for more messages until interrupted")
	flags.BoolVar(&f.ack, "ack", true, "ack printed messages")
	flags.BoolVar(&f.noAck, "no-ack", false, "consume without acks: at most once")
	flags.IntVar(&f.prefetch, "prefetch", consumePrefetch, "limit of unsettled messages")
	flags.DurationVar(&f.idle, "idle", time.Second, "without --follow: end when no message has come for this time")
	flags.StringVar(&f.nack, settleNack, "", "return each message for a retry, with this error")
	flags.StringVar(&f.reject, settleReject, "", "dead-letter each message, with this reason")
	flags.DurationVar(&f.delay, "delay", 0, "with --nack: time until the retry, instead of the queue's retry policy")
	flags.BoolVar(&f.downstream, "downstream", false, "with --nack: a service that the consumer needs has failed, not the message")
	flags.BoolVar(&f.shutdown, "shutdown", false, "with --nack: the consumer stops; this is no failure")
	consumer, exec := addConsumer(c), addExec(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := cmp.Or(f.check(flags), exec.check(f)); err != nil {
			return err
		}
		var err error
		if f.consumer, err = consumer.options(); err != nil {
			return err
		}
		if exec.line != "" {
			return a.runExec(cmd.Context(), f, exec, args[0])
		}
		return a.runConsume(cmd.Context(), f, args[0])
	}
	return a.remote(c)
}

func (f *consumeFlags) check(flags *pflag.FlagSet) error {
	settles := 0
	for _, name := range []string{"ack", "no-ack", settleNack, settleReject} {
		if flags.Changed(name) {
			settles++
			f.settleBy = name
		}
	}
	switch {
	case settles > 1:
		return usagef("consume: --ack, --no-ack, --nack and --reject exclude each other")
	case (flags.Changed("delay") || f.downstream || f.shutdown) && f.settleBy != settleNack:
		return usagef("consume: --delay, --downstream and --shutdown need --nack")
	case f.downstream && f.shutdown:
		return usagef("consume: --downstream and --shutdown exclude each other")
	case f.noAck && flags.Changed("lease"):
		return usagef("consume: --lease cannot be used with --no-ack")
	case f.follow && flags.Changed("idle"):
		return usagef("consume: --idle cannot be used with --follow")
	}
	return mistakes(
		within("prefetch", f.prefetch, 1, client.MaxPrefetch),
		within("delay", f.delay, 0, client.MaxNackDelay),
		within("idle", f.idle, time.Millisecond, maxIdle))
}

// settle returns how printed messages are settled; nil: they are acked.
func (f *consumeFlags) settle() func(context.Context, *client.Delivery) error {
	switch f.settleBy {
	case settleReject:
		return func(ctx context.Context, d *client.Delivery) error { return d.Reject(ctx, f.reject) }
	case settleNack:
		opts := []client.NackOption{client.WithError(f.nack), client.WithDelay(f.delay)}
		switch {
		case f.downstream:
			opts = append(opts, client.WithReason(client.ReasonDownstream))
		case f.shutdown:
			opts = append(opts, client.WithReason(client.ReasonShutdown))
		}
		return func(ctx context.Context, d *client.Delivery) error { return d.Nack(ctx, opts...) }
	}
	return nil
}

func (f *consumeFlags) options() []client.ConsumeOption {
	prefetch := f.prefetch
	if f.count > 0 && f.count < uint64(f.prefetch) {
		prefetch = int(f.count)
	}
	opts := append([]client.ConsumeOption{client.WithPrefetch(prefetch)}, f.consumer...)
	if f.noAck {
		opts = append(opts, client.WithoutAcks(), client.WithLimit(f.count)) // a prefetched message would be lost at the end
	}
	return opts
}

func (a *app) runConsume(ctx context.Context, f *consumeFlags, queue string) error {
	conn, err := a.connect(ctx)
	if err != nil {
		return err
	}
	return errors.Join(a.printMessages(ctx, conn, f, queue), conn.Close())
}

// printMessages prints and settles the messages of a queue.
func (a *app) printMessages(ctx context.Context, conn *client.Conn, f *consumeFlags, queue string) error {
	p := &printer{app: a, flags: f, out: bufio.NewWriterSize(a.Out, 64<<10), idle: newIdleness(f.idle, a.flags.timeout)}
	err := p.run(ctx, conn, queue)
	flush := p.flush()
	p.acks.Wait()
	// An interrupt is the normal end of --follow.
	if errors.Is(err, context.Canceled) && ctx.Err() != nil && f.follow {
		err = nil
	}
	return errors.Join(err, flush, p.settled())
}

// printer prints deliveries and acks them after they are written.
type printer struct {
	app     *app
	flags   *consumeFlags
	out     *bufio.Writer
	printed uint64
	idle    *idleness
	waiting []*client.Delivery // in the output buffer, not acked yet
	acks    sync.WaitGroup

	mu     sync.Mutex
	failed error // first settle that was refused
}

// ackBatch is the number of messages that are flushed and acked together.
const ackBatch = 128

// run prints until it reaches the count, the queue is idle, or ctx ends.
func (p *printer) run(ctx context.Context, conn *client.Conn, queue string) error {
	deliveries := make(chan *client.Delivery)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var ended error
	go func() {
		defer close(deliveries)
		ended = receive(ctx, conn, queue, append(p.flags.options(), client.WithAttachedFunc(p.idle.setAttached)), deliveries)
	}()
	idle := time.NewTimer(0)
	defer idle.Stop()
	for {
		select {
		case d, ok := <-deliveries:
			if !ok {
				return ended
			}
			if err := p.print(d, len(p.waiting)+1 >= ackBatch); err != nil {
				return p.stop(err, cancel, deliveries)
			}
			if p.flags.count > 0 && p.printed >= p.flags.count {
				return p.stop(nil, cancel, deliveries)
			}
			p.idle.came()
			idle.Reset(flushAfter)
		case <-p.idle.changed:
			idle.Reset(0)
		case <-idle.C:
			more, err := p.quiet(ctx, conn, queue, idle)
			if err != nil || !more {
				return p.stop(err, cancel, deliveries)
			}
		}
	}
}

// flushAfter bounds how long printed messages stay in the buffer.
const flushAfter = 5 * time.Millisecond

// quiet is called when no message has come for a while. It returns whether to
// continue.
func (p *printer) quiet(ctx context.Context, conn *client.Conn, queue string, idle *time.Timer) (more bool, err error) {
	if err := p.flush(); err != nil {
		return false, err
	}
	wait := time.Hour
	if !p.flags.follow {
		wait, err = p.idle.check(ctx, conn, queue)
	}
	idle.Reset(wait)
	return wait > 0, err
}

// stop ends the receiver and waits for it. Its messages return to the queue.
func (p *printer) stop(err error, cancel context.CancelFunc, deliveries <-chan *client.Delivery) error {
	err = errors.Join(err, p.flush())
	cancel()
	for range deliveries {
	}
	return err
}

// receive passes deliveries on until ctx ends.
func receive(ctx context.Context, conn *client.Conn, queue string, opts []client.ConsumeOption, to chan<- *client.Delivery) error {
	for d, err := range conn.Messages(ctx, queue, opts...) {
		if err != nil {
			return err
		}
		select {
		case to <- d:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return ctx.Err()
}

func (p *printer) print(d *client.Delivery, flush bool) error {
	if err := p.app.printDelivery(p.out, d); err != nil {
		return err
	}
	p.printed++
	if p.flags.ack && !p.flags.noAck {
		p.waiting = append(p.waiting, d)
	}
	if flush {
		return p.flush()
	}
	return nil
}

// printDelivery prints the line of a message.
func (a *app) printDelivery(out *bufio.Writer, d *client.Delivery) error {
	if a.json() {
		return printJSON(out, view.DeliveryOf(d))
	}
	if _, err := out.Write(d.Body); err != nil {
		return err
	}
	return out.WriteByte('\n')
}

// flush writes the buffer and then acks the written messages.
func (p *printer) flush() error {
	if err := p.out.Flush(); err != nil {
		return fmt.Errorf("write: %w", err)
	}
	settle := p.flags.settle()
	for _, d := range p.waiting {
		if settle != nil {
			p.acks.Go(func() { p.note(settle(context.Background(), d)) })
			continue
		}
		p.acks.Add(1)
		d.AckAsync(func(err error) {
			defer p.acks.Done()
			p.note(err)
		})
	}
	p.waiting = p.waiting[:0]
	return nil
}

// note keeps the first error of a settle.
func (p *printer) note(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil && p.failed == nil {
		p.failed = fmt.Errorf("printed, but not settled: %w", err)
	}
}

func (p *printer) settled() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.failed
}
