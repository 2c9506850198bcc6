package top

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"
)

// The size of a terminal that reports none, such as a serial line.
const (
	defaultWidth  = 80
	defaultHeight = 24
)

// terminal is a Terminal of the operating system.
type terminal struct {
	*os.File
	keys chan string    // nil if the input is no terminal
	undo []func() error // restore its settings
}

// OpenTerminal prepares out for Show, and in for reading single keys. It returns nil if out is no
// terminal, or one that knows no control sequences.
func OpenTerminal(in io.Reader, out io.Writer) (Terminal, error) {
	file, ok := terminalFile(out)
	if !ok {
		return nil, nil
	}
	undo, ok := enableSequences(file)
	if !ok {
		return nil, nil
	}
	t := &terminal{File: file, undo: []func() error{undo}}
	keyboard, ok := terminalFile(in)
	if !ok {
		return t, nil
	}
	before, err := term.MakeRaw(int(keyboard.Fd()))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("prepare the terminal for single keys: %w", err), t.Restore())
	}
	t.undo = append(t.undo, func() error { return term.Restore(int(keyboard.Fd()), before) })
	t.keys = make(chan string)
	go t.readKeys(keyboard) // runs until the process ends: a read from a terminal cannot be interrupted
	return t, nil
}

func terminalFile(stream any) (*os.File, bool) {
	f, ok := stream.(*os.File)
	return f, ok && term.IsTerminal(int(f.Fd()))
}

func (t *terminal) readKeys(in io.Reader) {
	defer close(t.keys)
	for typed := make([]byte, 256); ; {
		n, err := in.Read(typed)
		if err != nil {
			return
		}
		t.keys <- string(typed[:n])
	}
}

func (t *terminal) Keys() <-chan string { return t.keys }

func (t *terminal) Size() (width, height int) {
	width, height, err := term.GetSize(int(t.Fd()))
	if err != nil || width <= 0 || height <= 0 {
		return defaultWidth, defaultHeight
	}
	return width, height
}

func (t *terminal) Restore() (err error) {
	for _, undo := range t.undo {
		err = errors.Join(err, undo())
	}
	return err
}
