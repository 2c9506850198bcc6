package cli

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/shell"
)

// untilSignal returns a context that ends with the first SIGINT, SIGTERM or
// SIGHUP. A second one kills the running commands and ends the process, as SIGQUIT
// does. SIGHUP never counts as the second: closing a terminal sends it twice.
func untilSignal(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, stop := context.WithCancel(ctx)
	ends := make(chan os.Signal, 2)
	signal.Notify(ends, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		signal.Notify(ends, syscall.SIGHUP)
	}
	quits := make(chan os.Signal, 1)
	signal.Notify(quits, syscall.SIGQUIT)
	go func() { // runs until the process ends
		for asked := false; ; asked = true {
			select {
			case s := <-ends:
				if asked && s != syscall.SIGHUP {
					shell.KillAll()
					os.Exit(ExitFailed)
				}
				stop()
			case <-quits:
				shell.KillAll()
				dump()
			}
		}
	}()
	return ctx, stop
}

// surviveBrokenPipes makes a write to a closed pipe return an error. Otherwise it
// would end the process in silence, before it has stopped its commands or nodes.
func surviveBrokenPipes() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

// outliveReaders keeps the nodes of a command running after its output pipe has closed.
// It runs before the root's PersistentPreRunE, which may already print a note.
func outliveReaders(c *cobra.Command, args []string) error {
	surviveBrokenPipes()
	return c.Root().PersistentPreRunE(c, args)
}

// dump ends the process like an unhandled SIGQUIT, with the stacks of all
// goroutines.
func dump() {
	signal.Reset(syscall.SIGQUIT)
	self, err := os.FindProcess(os.Getpid())
	if err == nil {
		err = self.Signal(syscall.SIGQUIT)
	}
	if err != nil {
		panic(err)
	}
	select {}
}
