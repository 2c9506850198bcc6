package cli

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/route"
)

// checkArguments returns a check of a command's arguments against its line of
// use: their number, and the form of names.
func checkArguments(use string) cobra.PositionalArgs {
	words := strings.Fields(use)[1:]
	return func(c *cobra.Command, args []string) error {
		path := pathOf(c)
		for i, arg := range args {
			word, ok := wordOf(words, i)
			if !ok {
				return usagef("%s: one argument too many: %q", path, arg)
			}
			fault := argumentFault(word, arg)
			if kind := c.Parent().Name(); word == "NAME" && (kind == "queue" || kind == "exchange") {
				fault = nativeNameFault(arg, kind)
			}
			if fault != "" {
				return usagef("%s: %s %q: %s", path, word, arg, fault)
			}
		}
		if n := len(args); n < len(words) && !strings.HasPrefix(words[n], "[") {
			return usagef("%s: %s is missing", path, strings.Trim(words[n], "."))
		}
		return nil
	}
}

// wordOf returns the word of a line of use that stands for argument i, if the command takes so many.
func wordOf(words []string, i int) (word string, ok bool) {
	if i >= len(words) && (len(words) == 0 || !strings.HasSuffix(words[len(words)-1], "...")) {
		return "", false
	}
	return strings.Trim(words[min(i, len(words)-1)], "[.]"), true
}

// pathOf returns the name of a command without the name of the program.
func pathOf(c *cobra.Command) string {
	return strings.TrimPrefix(c.CommandPath(), c.Root().Name()+" ")
}

// argumentFault returns why an argument is invalid, or "".
func argumentFault(word, arg string) string {
	switch word {
	case "NAME", "TOPIC":
		return nameFault(arg)
	case "QUEUE", "DESTINATION", "SOURCE":
		return nativeNameFault(arg, "queue")
	case "EXCHANGE":
		return nativeNameFault(arg, "exchange")
	case "GROUP", "NODE":
		if arg == "" {
			return "it is empty"
		}
		return textFault(arg)
	case "SHARD":
		return faultOf(layout.CheckWord("shard", arg))
	case "PATTERN":
		if arg == ">" || strings.Contains(arg, "/") {
			return "a shard takes native names and their prefixes, and the vhost / has no prefix: " +
				"put a vhost such as fast into the URL of the programs, and give 'vhost.fast.>'"
		}
		return faultOf(route.CheckPattern(arg))
	case "CONNECTION":
		return detailOf(client.CheckConnectionID(arg))
	case "USER":
		return userFault(arg)
	case "TENANT":
		return textFault(arg)
	}
	return ""
}

func faultOf(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func nameFault(name string) string { return detailOf(client.CheckName(name)) }

// nativeNameFault is nameFault for a queue or exchange that AMQP programs may know by another name.
func nativeNameFault(name, kind string) string {
	fault := nameFault(name)
	if fault == "" || name == "" {
		return fault
	}
	return fmt.Sprintf("%s; for the name of an AMQP %s, add --vhost /, or its virtual host", fault, kind)
}

// detailOf returns the detail of a client's error, without its operation.
func detailOf(err error) string {
	if e, ok := errors.AsType[*client.Error](err); ok {
		return e.Detail
	}
	return ""
}

// Checks of flags. Each returns an error that begins with the flag's name.

// mistakes joins errors of usage; nil for none.
func mistakes(all ...error) error {
	if err := errors.Join(all...); err != nil {
		return usageError{err}
	}
	return nil
}

// bad returns the error of a flag, nil if fault is empty.
func bad(flag, fault string) error {
	if fault == "" {
		return nil
	}
	return usagef("--%s: %s", flag, fault)
}

// within checks that v is at least least and at most most.
func within[T cmp.Ordered](flag string, v, least, most T) error {
	return bad(flag, rangeFault(v, least, most))
}

// atLeast checks that v is at least least. NaN is not.
func atLeast[T cmp.Ordered](flag string, v, least T) error {
	if v >= least {
		return nil
	}
	return usagef("--%s: %v is not %v or more", flag, v, least)
}

func rangeFault[T cmp.Ordered](v, least, most T) string {
	if v >= least && v <= most { // false for NaN
		return ""
	}
	return fmt.Sprintf("%v is not within %v and %v", v, least, most)
}

// text checks a text attribute of a message.
func text(flag, v string) error { return bad(flag, textFault(v)) }

func textFault(v string) string {
	switch {
	case len(v) > client.MaxTextBytes:
		return atMost(len(v), client.MaxTextBytes)
	case !utf8.ValidString(v):
		return fmt.Sprintf("%q is not UTF-8", v)
	}
	return ""
}

func atMost(bytes, most int) string {
	if bytes <= most {
		return ""
	}
	return fmt.Sprintf("%d bytes, at most %d are possible", bytes, most)
}

func tooMany(n, most int) string {
	if n <= most {
		return ""
	}
	return fmt.Sprintf("%d are given, at most %d are possible", n, most)
}

// name checks a flag, if given, whose value is the name of a queue.
func name(flags *pflag.FlagSet, flag string) error {
	f := flags.Lookup(flag)
	if f == nil || !f.Changed {
		return nil
	}
	return quoted(flag, f.Value.String(), nameFault(f.Value.String()))
}

// quoted is bad with the value in the text.
func quoted(flag, v, fault string) error {
	if fault == "" {
		return nil
	}
	return usagef("--%s: %q: %s", flag, v, fault)
}

// empty refuses flags that are given with an empty value, which would otherwise
// have no effect.
func empty(flags *pflag.FlagSet, names ...string) error {
	var all []error
	for _, name := range names {
		if f := flags.Lookup(name); f != nil && f.Changed && (f.Value.String() == "" || f.Value.String() == "[]") {
			all = append(all, usagef("--%s: it is empty", name))
		}
	}
	return mistakes(all...)
}

// flagError describes a flag that cannot be parsed without the name of the Go
// function that failed.
func flagError(_ *cobra.Command, err error) error {
	e, ok := errors.AsType[*pflag.InvalidValueError](err)
	if !ok {
		return err
	}
	if fault := unitFault(e); fault != nil {
		return usagef("--%s: %w", e.GetFlag().Name, fault)
	}
	return usagef("--%s: %q %s", e.GetFlag().Name, e.GetValue(), parseFault(e))
}

func parseFault(e *pflag.InvalidValueError) string {
	switch kind := e.GetFlag().Value.Type(); {
	case isOutOfRange(kind, e.GetValue()):
		return "is out of range"
	case strings.HasPrefix(kind, "uint"):
		return "is no whole number of 0 and more"
	case strings.HasPrefix(kind, "int"):
		return "is no whole number"
	case strings.HasPrefix(kind, "float"):
		return "is no number"
	case kind == "bool":
		return "is neither true nor false"
	}
	return "is not possible: " + e.Unwrap().Error()
}

// isOutOfRange reports whether a refused value is a number of the flag's kind. The errors of pflag do not tell.
func isOutOfRange(kind, text string) bool {
	err := strconv.ErrSyntax
	switch {
	case strings.HasPrefix(kind, "uint"):
		_, err = strconv.ParseUint(text, 0, 64)
	case strings.HasPrefix(kind, "int"):
		_, err = strconv.ParseInt(text, 0, 64)
	case strings.HasPrefix(kind, "float"):
		_, err = strconv.ParseFloat(text, 64)
	}
	return !errors.Is(err, strconv.ErrSyntax)
}
