package cli

import (
	"fmt"
	"io"
	"sync"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/internal/text/visible"
)

// Output formats.
const (
	outputTable = "table"
	outputJSON  = "json"
)

// formatted adds the flag for the format of the output.
func (a *app) formatted(c *cobra.Command) *cobra.Command {
	c.Flags().StringVarP(&a.flags.output, "output", "o", outputTable, "table or json")
	asJSON := c.Flags().Bool(outputJSON, false, "the same as --output json")
	c.Flag(outputJSON).Hidden = true
	run := c.RunE
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if *asJSON {
			if c.Flags().Changed("output") && !a.json() {
				return usagef("--json: it cannot be used with --output %q", a.flags.output)
			}
			a.flags.output = outputJSON
		}
		if err := checkOutput(a.flags.output); err != nil {
			return err
		}
		return run(cmd, args)
	}
	words(c, "output", []string{outputTable, outputJSON})
	return c
}

func checkOutput(format string) error {
	if format != outputTable && format != outputJSON {
		return usagef("--output: %q is neither %s nor %s", format, outputTable, outputJSON)
	}
	return nil
}

func (a *app) json() bool { return a.flags.output == outputJSON }

// done prints a result like "queue orders created".
func (a *app) done(kind, name, what string) error {
	if a.json() {
		return printJSON(a.Out, map[string]any{kind: name, "done": what})
	}
	_, err := fmt.Fprintln(a.Out, kind, name, what)
	return err
}

// say prints a line for the user on standard error.
func (a *app) say(format string, args ...any) { fmt.Fprintf(a.Err, format+"\n", args...) }

// escapeTo replaces a terminal by a writer that shows control characters as escapes, so that no message or name can
// control it.
func escapeTo(terminal *io.Writer) (flush func()) {
	w := visible.NewWriter(*terminal)
	*terminal = w
	return func() { _ = w.Flush() } // the terminal is gone
}

// passCommandOutput lets the command of --exec show colors and a progress line, if its output goes to a terminal.
// Text from a message that this program itself writes there must pass plainText.
func passCommandOutput(to io.Writer) {
	if w, ok := to.(*visible.Writer); ok {
		w.AllowColors()
		w.AllowReturns()
	}
}

// color returns a function that colors text on a terminal. A command that prints messages must not call it.
func (a *app) color(code string) func(string) string {
	if w, ok := a.Out.(*visible.Writer); ok && a.Color {
		w.AllowColors()
	}
	return func(s string) string {
		if !a.Color {
			return s
		}
		return "\x1b[" + code + "m" + s + "\x1b[0m"
	}
}

// muteable is a shared writer for the logs of several nodes that can be muted.
type muteable struct {
	mu  sync.Mutex
	to  io.Writer
	off bool
}

func (m *muteable) mute() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.off = true
}

// Write writes a whole line. The lock keeps lines from being mixed.
func (m *muteable) Write(p []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.off {
		return len(p), nil
	}
	return m.to.Write(p)
}
