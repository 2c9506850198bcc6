package cli

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
)

// vhostFlags are the flags whose value is the name of a queue or exchange.
var vhostFlags = []string{"to", "died-in", "reply-to", "alternate", "dead-letter-to", "dead-letter-exchange"}

// inVhost reports whether a word in the line of use of a command stands for a queue or exchange.
func inVhost(c *cobra.Command, word string) bool {
	switch strings.Trim(word, "[.]") {
	case "QUEUE", "EXCHANGE", "DESTINATION":
		return c.Parent().Name() != "topic" // AMQP has no subscriptions
	case "NAME", "PREFIX":
		return slices.Contains([]string{"ferry", "queue", "exchange"}, c.Parent().Name())
	}
	return false
}

// acceptVhost adds --vhost to a command that names queues or exchanges. It replaces the names before they are
// checked, so the command sees only native names.
func (a *app) acceptVhost(c *cobra.Command) {
	f, words := c.Flags(), strings.Fields(c.Use)[1:]
	if f.Lookup("credentials") == nil || c.Parent().Name() != "cron" && !slices.ContainsFunc(words, func(w string) bool { return inVhost(c, w) }) {
		return
	}
	given := f.String("vhost", "", "queues and exchanges are named as in this AMQP virtual host, such as /")
	check := c.Args
	c.Args = func(c *cobra.Command, args []string) (err error) {
		if !f.Changed("vhost") {
			return check(c, args)
		}
		if a.vhost, err = vhost.Parse(*given); err != nil {
			return quoted("vhost", *given, err.Error())
		}
		for i, arg := range args {
			if word, _ := wordOf(words, i); inVhost(c, word) && word != "PREFIX" {
				if args[i] = a.vhost.Map(arg); word == "NAME" && vhost.IsHashed(args[i]) {
					a.nameLabels = map[string]string{vhost.NameLabel: vhost.Clean(arg)}
				}
			}
		}
		for _, name := range vhostFlags {
			if flag := f.Lookup(name); f.Changed(name) {
				if err := flag.Value.Set(a.vhost.Map(flag.Value.String())); err != nil {
					return err
				}
			}
		}
		return check(c, args)
	}
}

// listed returns the native prefix with which a list is read, and which of its items are wanted. args has the
// PREFIX, if one is given. amqpName is needed only for a name with a hash.
func (a *app) listed(args []string) (prefix string, wanted func(native, amqpName string) bool) {
	if prefix = strings.Join(args, ""); a.vhost == "" {
		return prefix, func(string, string) bool { return true }
	}
	typed := prefix
	return a.vhost.Prefix(), func(native, amqpName string) bool {
		return a.vhost.Has(native) && strings.HasPrefix(cmp.Or(amqpName, vhost.Original(native, nil)), typed)
	}
}
