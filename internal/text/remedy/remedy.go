// Package remedy makes the commands that FerryMQ offers to an operator. A Command can be pasted
// into a shell whatever the names in it are, and it knows what it destroys.
//
// The tests of this package read all advice of the program, the console and the alerts, and fail
// if one destroys something without saying so.
package remedy

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
)

// Command is a call of the program ferry. It is never changed.
type Command struct {
	verb     string
	operands []string
	flags    []flag
}

type flag struct {
	name   string
	values []string
}

// Ferry returns a command, for example Ferry("queue pause", name).
func Ferry(verb string, operands ...string) *Command {
	return &Command{verb: verb, operands: operands}
}

// Line returns the command whose String is line, such as one that a node has sent.
func Line(line string) *Command { return Ferry(strings.TrimPrefix(line, "ferry ")) }

// Flag returns the command with one more flag, for example Flag("--reason", reason).
func (c *Command) Flag(name string, values ...string) *Command {
	return &Command{c.verb, c.operands, append(slices.Clip(c.flags), flag{name, values})}
}

// On returns the command with other operands.
func (c *Command) On(operands ...string) *Command { return &Command{c.verb, operands, c.flags} }

// NameFlags are the flags whose value is the name of a queue or exchange.
var NameFlags = []string{"to", "as", "died-in", "reply-to", "alternate", "dead-letter-to", "dead-letter-exchange"}

// namedOperands says how many operands of a command, or of all in a group, are queues or exchanges.
var namedOperands = map[string]int{"queue": 1, "exchange": 1, "exchange bind": 2, "exchange unbind": 2, "message": 1, "dlq": 1,
	"breaker": 1, "group": 1, "consumer": 1, "explain": 1, "publish": 1, "keep": 1, "replay": 1}

// InVhost returns the command with --vhost and the original names of its queues and exchanges. It returns c if
// these are the native names, or if --vhost cannot express one of them, such as a dead-letter queue.
func (c *Command) InVhost(original func(native string) string) *Command {
	group, _, _ := strings.Cut(c.verb, " ")
	in := &Command{c.verb, slices.Clone(c.operands), slices.Clone(c.flags)}
	var names []*string
	for i := range min(len(c.operands), max(namedOperands[group], namedOperands[c.verb])) {
		names = append(names, &in.operands[i])
	}
	for i, f := range c.flags {
		if f.name == "--vhost" {
			return c
		}
		if len(f.values) == 1 && slices.Contains(NameFlags, strings.TrimPrefix(f.name, "--")) && f.values[0] != "QUEUE" { // the user fills that in
			in.flags[i].values = slices.Clone(f.values)
			names = append(names, &in.flags[i].values[0])
		}
	}
	first := slices.IndexFunc(names, func(name *string) bool { return original(*name) != *name })
	if first < 0 {
		return c
	}
	v := vhost.Of(*names[first])
	for _, name := range names {
		native := *name
		if *name = original(native); v.Map(*name) != native || !Fits(*name) {
			return c
		}
	}
	return in.Flag("--vhost", string(v))
}

// String returns one line for a shell. A name may begin with a hyphen, and then follows "--".
func (c *Command) String() string {
	var flags []string
	for _, f := range c.flags {
		flags = append(append(flags, f.name), f.values...)
	}
	words := slices.Concat(c.operands, flags)
	if slices.ContainsFunc(c.operands, func(name string) bool { return strings.HasPrefix(name, "-") }) {
		words = slices.Concat(flags, []string{"--"}, c.operands)
	}
	line := "ferry " + c.verb
	for _, w := range words {
		line += " " + Quote(w)
	}
	return line
}

// losses says what commands and flags destroy.
var losses = map[string]string{
	"consume":         "This acks each message that it prints, so the messages are lost for your consumers.",
	"queue purge":     "This permanently deletes all messages of the queue that no consumer holds.",
	"queue delete":    "This permanently deletes the queue, its messages and its dead letters.",
	"topic delete":    "This permanently deletes the topic, its subscriptions and their messages.",
	"message delete":  "This permanently deletes the message.",
	"message edit":    "The old body is lost.",
	"cluster remove":  "This removes the node permanently: the cluster loses its vote, and never uses its data again.",
	"cluster recover": "This starts again from the data of one node. What only other nodes have is lost.",
	"shard recover":   "This starts the shard again from the replicas that are left. What only the lost nodes have is lost.",
	"--dedup-ids":     "It also permanently deletes those that HTTP and SQS clients hold, and lets duplicates of earlier messages through.",
	"--reset":         "The counts and errors of earlier attempts are lost.",
}

// Loss returns what the command destroys, as a sentence to show beside it, or "".
func (c *Command) Loss() string {
	all := []string{losses[c.verb]}
	for _, f := range c.flags {
		all = append(all, losses[f.name])
	}
	return strings.Join(slices.DeleteFunc(all, func(loss string) bool { return loss == "" }), " ")
}

// Fits reports whether a text can be an argument of a command. No program can be given a zero byte.
func Fits(text string) bool { return !strings.Contains(text, "\x00") }

const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:,@"

// Quote returns a word as a shell has to read it, on one line and without invisible characters.
func Quote(word string) string {
	switch {
	case word != "" && strings.Trim(word, plain) == "":
		return word
	case !strings.ContainsFunc(word, isInvisible):
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	// Apostrophes are written as numbers too, so that a shell without $'…' still reads one word.
	var b strings.Builder
	for len(word) > 0 {
		r, n := utf8.DecodeRuneInString(word)
		switch {
		case r == '\n':
			b.WriteString(`\n`)
		case isInvisible(r) || r == '\'' || r == '\\':
			for _, c := range []byte(word[:n]) {
				fmt.Fprintf(&b, `\%03o`, c)
			}
		default:
			b.WriteString(word[:n])
		}
		word = word[n:]
	}
	return "$'" + b.String() + "'"
}

// isInvisible is also true for bytes that are no text, and for spaces that a browser may replace.
func isInvisible(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) }
