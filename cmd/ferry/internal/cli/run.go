// Package cli contains the commands of `ferry`: their flags, output and exit
// codes.
//
// A command prints tables, or with -o json JSON. Errors are one line on standard
// error. docs/cli.md lists what programs may rely on. Commands reach a cluster
// through package client only, except for `ferry server` and `ferry dev`, which
// start nodes with package serve, `ferry cluster recover`, which changes the data of
// a stopped one with the same package, and `ferry log` and `ferry doctor`, which read
// the files of a stopped one with packages logdump and doctor.
//
// Start reading at Run in run.go, then exit.go.
package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/shell"
)

// Streams are the input and output of a run.
type Streams struct {
	In       io.Reader
	Out      io.Writer
	Err      io.Writer
	Terminal bool // Err is a terminal: progress bars
	Color    bool // Out is a terminal that likes colors
	Env      func(string) (string, bool)
	Program  string // path by which the program was started; "": ferry
}

// Main runs the program and returns its exit code. The first signal ends the
// context, a second one the process. Commands that it started end with it.
func Main() int {
	ctx, stop := untilSignal(context.Background())
	defer stop()
	defer shell.KillAll()
	_, plain := os.LookupEnv("NO_COLOR")
	return Run(ctx, os.Args[1:], Streams{
		In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Env: os.LookupEnv, Program: os.Args[0],
		Terminal: term.IsTerminal(int(os.Stderr.Fd())),
		Color:    term.IsTerminal(int(os.Stdout.Fd())) && !plain,
	})
}

// Run runs one command and returns its exit code. The command stops when ctx
// ends.
func Run(ctx context.Context, args []string, s Streams) int {
	a := &app{Streams: s}
	root := a.root()
	root.SetArgs(args)
	root.SetContext(ctx)
	root.SetIn(s.In)
	root.SetOut(s.Out)
	root.SetErr(s.Err)
	addCompletion(root)
	err := root.ExecuteContext(ctx)
	if err != nil && !a.ran {
		err = usageError{err}
	}
	if err != nil && !errors.Is(err, errQuiet) {
		fmt.Fprintln(s.Err, "ferry:", hideTokens(oneLine(err)))
	}
	return exitCode(err)
}

// oneLine joins the lines of errors.Join, except for several errors of usage,
// which stay on separate lines.
func oneLine(err error) string {
	var b bytes.Buffer
	lines := strings.Split(strings.TrimSpace(err.Error()), "\n")
	if _, ok := errors.AsType[usageError](err); ok && len(lines) > 1 {
		for _, l := range lines {
			b.WriteString("\n  " + l)
		}
		return fmt.Sprintf("%d mistakes:%s", len(lines), b.String())
	}
	// Errors of the client begin with "ferry: ", also when another error wraps
	// them.
	text := strings.TrimPrefix(strings.Join(lines, "; "), "ferry: ")
	return strings.NewReplacer(": ferry: ", ": ", "; ferry: ", "; ").Replace(text)
}

// app is the state of one run.
type app struct {
	Streams
	flags globals
	path  string // of the command, as its connection is named
	ran   bool   // the command has started: later errors are not about usage

	forceAccess bool   // --force of a command that changes users
	unapplied   uint64 // log entries that are missing in the answer to --stale
}

func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "ferry",
		Short: "FerryMQ: queues that survive the loss of any minority of their nodes",
		Long: "FerryMQ is a message broker. Its queues survive the loss of any minority of their\n" +
			"nodes without losing a confirmed message.\n\n" +
			"Begin with `ferry dev`, which runs three nodes on this machine.",
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          cobra.NoArgs,
		RunE:          help,
		PersistentPreRunE: func(*cobra.Command, []string) error {
			a.ran = true
			return nil
		},
	}
	root.SetFlagErrorFunc(flagError)
	root.CompletionOptions.HiddenDefaultCmd = false
	root.AddGroup(
		&cobra.Group{ID: "nodes", Title: "Nodes:"},
		&cobra.Group{ID: "messages", Title: "Messages:"},
		&cobra.Group{ID: "admin", Title: "Administration:"},
	)
	add := func(group string, commands ...*cobra.Command) {
		for _, c := range commands {
			c.GroupID = group
			root.AddCommand(c)
		}
	}
	add("nodes", a.dev(), a.server(), a.secure(), a.health(), a.doctor(), a.jepsen())
	add("messages", a.publish(), a.consume(), a.request(), a.reply(), a.message(), a.dlq(), a.bench())
	add("admin", a.choose(), a.design(), a.queue(), a.topic(), a.breaker(), a.groups(), a.tenant(), a.consumer(), a.connection(), a.explain(), a.trace(), a.cluster(), a.user(), a.access(), a.console(), a.backup(), a.log())
	add("", a.version(), a.raftAlone())
	checkAllArguments(root)
	return root
}

// checkAllArguments sets the checks of arguments for a command and all below it.
func checkAllArguments(c *cobra.Command) {
	if c.Args == nil {
		c.Args = checkArguments(c.Use)
	}
	for _, sub := range c.Commands() {
		checkAllArguments(sub)
	}
}

// addCompletion adds cobra's completion command. Cobra takes the output at this
// moment, so this comes after SetOut. An unknown shell is an error of usage.
func addCompletion(root *cobra.Command) {
	root.InitDefaultCompletionCmd()
	if c, _, err := root.Find([]string{"completion"}); err == nil {
		c.RunE = help
	}
}

// help prints the help of a command that has only subcommands.
func help(cmd *cobra.Command, _ []string) error { return cmd.Help() }

// group returns a command that has only subcommands.
func group(use, short string, subs ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short, Args: cobra.NoArgs, RunE: help}
	c.AddCommand(subs...)
	return c
}

// globals are the flags of every command that connects to a cluster.
type globals struct {
	target
	timeout time.Duration
	output  string
}

// Output formats.
const (
	outputTable = "table"
	outputJSON  = "json"
)

// formatted adds the flag for the format of the output.
func (a *app) formatted(c *cobra.Command) *cobra.Command {
	c.Flags().StringVarP(&a.flags.output, "output", "o", outputTable, "table or json")
	run := c.RunE
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := checkOutput(a.flags.output); err != nil {
			return err
		}
		return run(cmd, args)
	}
	_ = c.RegisterFlagCompletionFunc("output", cobra.FixedCompletions([]string{outputTable, outputJSON}, cobra.ShellCompDirectiveNoFileComp))
	return c
}

func checkOutput(format string) error {
	if format != outputTable && format != outputJSON {
		return usagef("--output: %q is neither %s nor %s", format, outputTable, outputJSON)
	}
	return nil
}

func (a *app) env(name, otherwise string) string {
	if v, ok := a.Env(name); ok && v != "" {
		return v
	}
	return otherwise
}

func (a *app) json() bool { return a.flags.output == outputJSON }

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
// would end the process and leave its commands running.
func surviveBrokenPipes() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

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
