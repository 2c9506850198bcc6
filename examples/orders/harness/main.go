// Command harness runs the shop of package orders under faults: three nodes, the
// services as processes, forty customers. It kills nodes and services, lets a
// provider fail, and then checks from the messages in the queues that every order,
// cent and item is accounted for. With the argument "shop" it runs until Ctrl-C, and
// the user causes the faults (live.go).
//
// Start reading at run in run.go. faults.go has the faults, audit.go the checks.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/ferrymq/ferrymq/examples/orders"
)

func main() {
	signal.Ignore(ignoredSignals...)
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // by nohup
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	defer stop()
	if err := command(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "orders:", err)
		os.Exit(1)
	}
}

// command runs one service (`service NAME [flags]`), the live shop (`shop [flags]`) or the harness (`[flags]`).
func command(ctx context.Context, args []string) error {
	if len(args) > 1 && args[0] == "service" {
		flags := flag.NewFlagSet("service", flag.ContinueOnError)
		url := flags.String("url", "ferry://127.0.0.1:7700", "the cluster")
		providers := flags.String("providers", "", "URL of the payment, e-mail and push providers")
		if err := flags.Parse(args[2:]); err != nil {
			return err
		}
		log.SetFlags(log.Ltime | log.Lmicroseconds)
		return orders.Run(ctx, args[1], *url, orders.Providers(*providers))
	}
	if len(args) > 0 && args[0] == "shop" {
		return runLive(ctx, args[1:])
	}
	flags := flag.NewFlagSet("orders", flag.ContinueOnError)
	o := options{
		out: os.Stdout, terminal: term.IsTerminal(int(os.Stdout.Fd())),
		faults: allFaults, replicas: 2, nodeDown: 2 * time.Second, mailDown: 3 * time.Second,
	}
	flags.StringVar(&o.ferry, "ferry", "bin/ferry", "the ferry program")
	flags.Uint64Var(&o.seed, "seed", 1, "seed of the orders")
	flags.IntVar(&o.count, "orders", 1500, "number of orders")
	flags.DurationVar(&o.length, "time", 40*time.Second, "time in which customers order")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if o.count < 1 || o.length < time.Second {
		return errors.New("--orders must be at least 1, and --time at least 1s")
	}
	o.paymentRate = max(20, o.count*3/2/int(o.length.Seconds()))
	ctx, cancel := context.WithTimeout(ctx, o.length+5*time.Minute)
	defer cancel()
	r, err := run(ctx, o)
	return errors.Join(err, r.err())
}
