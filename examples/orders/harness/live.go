package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/ferrymq/ferrymq/examples/orders"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

const (
	orderTime  = 500 * time.Millisecond // between two orders of a live shop
	liveMax    = time.Hour              // bounds the orders, which are all kept for the audit
	finishMax  = 5 * time.Minute        // for the remaining work and the audit
	bounceTime = time.Second            // in which a second Ctrl-C counts as the first
)

const menu = `Type a letter and Enter:
  e  the e-mail provider goes down, or returns
  p  an order is poison
  l  the leader is killed
  n  a new service gets all orders so far
`

const repairHint = `         To repair it, open checkout.dlq there, and press Edit on the letter of order %d, whose body begins like this one.
         Save this body in that letter only, and press Redrive:
         `

var errAborted = errors.New("stopped without an audit")

// user is the input of a live shop.
type user struct {
	lines <-chan string
	stop  <-chan struct{} // closed when the shop shall finish its work
}

// runLive runs the shop until stop ends or its time is over, and then audits it.
func runLive(stop context.Context, args []string) error {
	o := options{out: os.Stdout, seed: 1, replicas: 2, paymentRate: 20, nodeDown: 15 * time.Second}
	flags := flag.NewFlagSet("shop", flag.ContinueOnError)
	flags.StringVar(&o.ferry, "ferry", "bin/ferry", "the ferry program")
	flags.DurationVar(&o.length, "time", liveMax, "time after which the shop stops by itself")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if o.length < time.Second || o.length > liveMax {
		return fmt.Errorf("--time must be between 1s and %v", liveMax)
	}
	o.count = int(o.length / orderTime)
	stop, hangUp := context.WithCancel(stop)
	defer hangUp()
	// If make runs without a shell, as under `ssh -t`, only make gets the SIGHUP of a closed terminal.
	if fd := int(os.Stdout.Fd()); term.IsTerminal(fd) {
		go func() {
			for sleep(stop, watchTime) == nil {
				if !term.IsTerminal(fd) {
					hangUp()
				}
			}
		}()
	}
	o.user = &user{lines: readLines(os.Stdin), stop: stop.Done()}

	ctx, cancel := context.WithTimeout(context.Background(), o.length+finishMax)
	defer cancel()
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	impatient := make(chan os.Signal, 1)
	signal.Notify(impatient, syscall.SIGQUIT)
	context.AfterFunc(stop, func() {
		time.AfterFunc(bounceTime, func() { signal.Notify(impatient, os.Interrupt) })
		time.AfterFunc(finishMax, cancel)
	})
	go func() {
		select {
		case <-impatient:
			abort(errAborted)
		case <-ctx.Done():
		}
	}()
	r, err := run(ctx, o)
	return errors.Join(err, r.err())
}

// readLines never closes its channel: the shop goes on without input. Its goroutine
// may last until the program ends, because a read of a terminal cannot be cancelled.
func readLines(in io.Reader) <-chan string {
	lines := make(chan string)
	go func() {
		for s := bufio.NewScanner(in); s.Scan(); {
			lines <- strings.ToLower(strings.TrimSpace(s.Text()))
		}
	}()
	return lines
}

// live is a shop that is healthy until its user causes an incident. One goroutine uses it.
type live struct {
	*shop
	console *nodes.Node      // serves the printed addresses
	outage  bool             // of the e-mail provider
	poison  int              // number of the next orders that are poison
	killed  *nodes.Node      // or nil
	restart <-chan time.Time // of killed
}

// serve places orders and causes incidents until it is time to stop.
func (l *live) serve(ctx context.Context) error {
	if err := l.accounting.consume(ctx, l.cluster.URL(2)); err != nil {
		return err
	}
	leader, _, err := l.cluster.Leader(ctx, l.conn)
	if err != nil {
		return err
	}
	l.moveConsoleFrom(leader)
	l.screen.print(fmt.Sprintf("\nThe shop is open: %s\nFor the console's commands: export FERRY_URL=%s\n\n%sCtrl-C finishes the orders, audits them and deletes the data. The shop stops by itself at %s.\n\n",
		l.page("flow"), l.cluster.URL(0), menu, time.Now().Add(l.length).Format("15:04")))
	rng := rand.New(rand.NewPCG(l.seed, 0))
	tick, end := time.Tick(orderTime), time.After(l.length)
	for err == nil {
		select {
		case <-tick:
			err = errors.Join(l.services.failure(), l.order(ctx, rng))
		case line := <-l.user.lines:
			err = l.cause(ctx, line)
		case <-l.restart:
			err = l.startNode(ctx, l.killed)
			l.killed = nil
		case <-l.user.stop:
			l.screen.print("\n") // after ^C
			l.say("finishing the orders; another Ctrl-C skips the audit")
			return l.repair(ctx)
		case <-end:
			l.say("the time is over; finishing the orders")
			return l.repair(ctx)
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return err
}

func (l *live) page(path string) string { return "http://" + l.console.HTTP() + "/console/" + path }

func (l *live) moveConsoleFrom(n *nodes.Node) {
	all := l.cluster.Nodes()
	l.console = all[(slices.Index(all, n)+1)%len(all)]
}

// order places the next order.
func (l *live) order(ctx context.Context, rng *rand.Rand) error {
	o := randomOrder(rng, len(l.customers.placed)+1, rng.IntN(customerCount))
	o.Item = items[o.ID%len(items)] // in turn: the console warns of a stock card that waits for long
	p := placement{order: o, body: orders.JSON(o)}
	if l.poison > 0 {
		l.poison--
		l.say("order %d is poison; in a few seconds, see its dead letter at %s\n"+repairHint+"%s", o.ID, l.page("dead"), o.ID, p.body)
		p.poison()
	}
	return l.customers.place(ctx, p)
}

// cause causes the incident that the user has typed.
func (l *live) cause(ctx context.Context, line string) error {
	switch line {
	case "e":
		l.outage = !l.outage
		l.providers.breakMail(l.outage)
		if l.outage {
			l.say("the e-mail provider is down until the next e; see mails wait at %s", l.page("flow"))
		} else {
			l.say("the e-mail provider is up again; see mails leave at %s", l.page("queues/"+orders.Email))
		}
	case "p":
		l.poison++
	case "l":
		return l.takeLeaderDown(ctx)
	case "n":
		if !l.hasLoyalty {
			if err := l.startLoyalty(ctx); err != nil {
				return err
			}
		}
		l.say("see the replay into loyalty at %s", l.page("queues/"+orders.Loyalty))
	default:
		l.screen.print(menu)
	}
	return nil
}

func (l *live) takeLeaderDown(ctx context.Context) (err error) {
	if l.killed != nil {
		l.say("node %s is still down, and the cluster needs two of its three nodes", l.killed.Name)
		return nil
	}
	if err := l.cluster.Settled(ctx, l.conn); err != nil {
		return err
	}
	if l.killed, _, err = l.cluster.Leader(ctx, l.conn); err != nil {
		return err
	}
	if l.console == l.killed {
		l.moveConsoleFrom(l.killed)
	}
	l.restart = time.After(l.nodeDown)
	l.say("the leader %s is killed, and returns in %v; see the new one at %s", l.killed.Name, l.nodeDown, l.page("cluster"))
	return l.killed.Kill()
}

// repair ends all that keeps orders from finishing, also a pause from the console.
// A killed node stays down: two nodes can do the rest.
func (l *live) repair(ctx context.Context) error {
	l.providers.breakMail(false)
	all, err := l.queues(ctx)
	for name, q := range all {
		if q.Paused {
			err = errors.Join(err, l.conn.ResumeQueue(ctx, name))
		}
	}
	return errors.Join(err, l.conn.CloseBreaker(ctx, orders.Email))
}
