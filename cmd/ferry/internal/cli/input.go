package cli

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/lines"
)

// input is the source of a body that is not an argument.
type input struct {
	flags *pflag.FlagSet
	file  string
}

func (i *input) add(c *cobra.Command) {
	i.flags = c.Flags()
	i.flags.StringVarP(&i.file, "file", "f", "", "read from this file; - is standard input")
}

// body returns the argument, the file or standard input.
func (a *app) body(i input, args []string) ([]byte, error) {
	if err := empty(i.flags, "file"); err != nil {
		return nil, err
	}
	switch {
	case len(args) == 0:
		return a.readWhole(i.file)
	case i.file != "":
		return nil, usagef("give the message as argument or by --file, not both")
	}
	return []byte(args[0]), nil
}

// open opens the input and returns its size, -1 if unknown.
func (a *app) open(file string) (io.ReadCloser, int64, error) {
	if file == "" || file == "-" {
		return io.NopCloser(a.In), -1, nil
	}
	f, err := os.Open(file)
	if err != nil {
		return nil, 0, usagef("--file: %w", err)
	}
	info, err := f.Stat()
	switch {
	case err == nil && info.IsDir():
		return nil, 0, errors.Join(usagef("--file: %s is a directory", file), f.Close())
	case err == nil && info.Mode().IsRegular():
		return f, info.Size(), nil
	}
	return f, -1, nil
}

// readWhole reads a message of at most lines.MaxBytes.
func (a *app) readWhole(file string) ([]byte, error) {
	in, _, err := a.open(file)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(in, lines.MaxBytes+1))
	if len(data) > lines.MaxBytes {
		err = fmt.Errorf("%w: the message is %w", client.ErrTooLarge, lines.ErrTooLong)
	}
	return data, errors.Join(err, in.Close())
}
