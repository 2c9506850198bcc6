package cli

import (
	"reflect"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
)

// applyConventions gives a command and all below it what every command has: checks of its arguments,
// ls for list, units in its flags, --vhost, advice on missing names, and the completion of names.
func applyConventions(a *app, c *cobra.Command) {
	if c.Args == nil {
		c.Args = checkArguments(c.Use)
	}
	if c.Name() == "list" {
		c.Aliases = append(c.Aliases, "ls")
	}
	c.Flags().VisitAll(acceptUnits)
	a.acceptVhost(c)
	a.explainMissing(c)
	addCompletions(a, c)
	for _, sub := range c.Commands() {
		applyConventions(a, sub)
	}
}

// plainDuration is the type of the flags of pflag.FlagSet.Duration, which know no days.
var plainDuration = func() reflect.Type {
	var f pflag.FlagSet
	f.Duration("d", 0, "")
	return reflect.TypeOf(f.Lookup("d").Value)
}()

// acceptUnits lets a duration flag of pflag take 7d, and a number of bytes 1GB. A flag with a parser
// of its own stays as it is.
func acceptUnits(f *pflag.Flag) {
	switch kind := strings.TrimPrefix(f.Value.Type(), "u"); {
	case reflect.TypeOf(f.Value) == plainDuration:
		f.Value = durationFlag{f.Value}
		if f.DefValue == "0s" {
			f.DefValue = "0" // which the help leaves out
		}
	case (kind == "int" || kind == "int64") && (strings.HasSuffix(f.Name, "size") || strings.HasSuffix(f.Name, "bytes")):
		f.Value = sizeFlag{f.Value}
	}
}

type durationFlag struct{ pflag.Value }

func (f durationFlag) Set(text string) error {
	d, err := duration.Parse(text)
	if err != nil {
		return err
	}
	return f.Value.Set(d.String())
}

type sizeFlag struct{ pflag.Value }

func (f sizeFlag) Set(text string) error {
	if f.Value.Set(text) == nil { // also numbers like 0x400
		return nil
	}
	size, err := bytesize.Parse(text)
	if err != nil {
		return err
	}
	return f.Value.Set(strconv.FormatUint(uint64(size), 10))
}

// unitFault returns why the value of a flag is no duration or no size, with an example. It returns
// nil for flags of other kinds.
func unitFault(e *pflag.InvalidValueError) (err error) {
	switch value := e.GetFlag().Value; {
	case value.Type() == "duration":
		_, err = duration.Parse(e.GetValue())
	case value.Type() == "size", reflect.TypeOf(value) == reflect.TypeFor[sizeFlag]():
		_, err = bytesize.Parse(e.GetValue())
	}
	return err
}
