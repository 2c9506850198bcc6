package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// inVhost reports whether a word in the line of use of a command stands for a queue or exchange.
func inVhost(c *cobra.Command, word string) bool {
	switch strings.Trim(word, "[.]") {
	case "QUEUE", "EXCHANGE", "DESTINATION", "SOURCE":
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
	if f.Lookup("credentials") == nil || (c.Parent().Name() != "cron" && !slices.ContainsFunc(words, func(w string) bool { return inVhost(c, w) })) {
		return
	}
	given := f.String("vhost", "", "queues and exchanges are named as in this AMQP virtual host, such as /")
	check := c.Args
	c.Args = func(c *cobra.Command, args []string) (err error) {
		a.names = typedNames(c, words, args)
		if !f.Changed("vhost") {
			return check(c, args)
		}
		if a.vhost, err = vhost.Parse(*given); err != nil {
			return quoted("vhost", *given, err.Error())
		}
		for _, n := range a.names {
			native := a.vhost.Map(n.text)
			if n.word == "NAME" && vhost.IsHashed(native) {
				a.nameLabels = map[string]string{vhost.NameLabel: vhost.Clean(n.text)}
			}
			if err := n.set(native); err != nil {
				return err
			}
		}
		return check(c, args)
	}
}

// typedName is an argument or a flag that names a queue or exchange.
type typedName struct {
	text string
	word string // in the line of use, or the name of the flag
	set  func(string) error
}

func typedNames(c *cobra.Command, words, args []string) (all []typedName) {
	for i, arg := range args {
		if word, _ := wordOf(words, i); inVhost(c, word) && word != "PREFIX" {
			all = append(all, typedName{arg, word, func(native string) error { args[i] = native; return nil }})
		}
	}
	for _, name := range remedy.NameFlags {
		if flag := c.Flags().Lookup(name); flag != nil && flag.Changed {
			all = append(all, typedName{flag.Value.String(), name, flag.Value.Set})
		}
	}
	return all
}

// kind returns "queue", "topic" or "exchange".
func (n typedName) kind(c *cobra.Command) string {
	if n.word == "TOPIC" {
		return "topic"
	}
	toExchange, _ := c.Flags().GetBool("to-exchange") // false without such a flag
	if slices.Contains([]string{"EXCHANGE", "alternate", "dead-letter-exchange"}, n.word) || toExchange || (n.word == "NAME" && c.Parent().Name() == "exchange") {
		return "exchange"
	}
	return "queue"
}

// findDeadLetterQueue makes an argument such as jobs.dlq mean the dead-letter queue of jobs, unless the vhost has an
// AMQP queue of that name. Such a queue has another native name, so only the cluster can tell.
func (a *app) findDeadLetterQueue(c *cobra.Command) error {
	if a.vhost == "" || c.Name() == "create" {
		return nil
	}
	for _, n := range a.names {
		owner, isDLQ := strings.CutSuffix(n.text, api.DeadLetterSuffix)
		if !isDLQ || owner == "" || n.kind(c) != "queue" || (n.word != "QUEUE" && n.word != "NAME") {
			continue
		}
		conn, err := a.connect(c.Context(), silently)
		if err != nil {
			return err
		}
		dlq := a.vhost.Map(owner) + api.DeadLetterSuffix
		_, amqpErr := conn.Queue(c.Context(), a.vhost.Map(n.text))
		_, dlqErr := conn.Queue(c.Context(), dlq)
		conn.Close() // it has only read
		// After another error the AMQP queue may exist, and a purge must not hit the dead letters instead.
		if errors.Is(amqpErr, client.ErrNotFound) && dlqErr == nil {
			return n.set(dlq)
		}
	}
	return nil
}

const vhostsSaid = 5 // in one error

// vhostAdvice returns in which vhosts a missing name exists, and the command for the first of them. It returns ""
// if it cannot find out.
func (a *app) vhostAdvice(ctx context.Context, conn *client.Conn, c *cobra.Command) string {
	for _, n := range a.names {
		found := a.otherVhosts(ctx, conn, n.kind(c), n.text)
		if len(found) == 0 {
			continue
		}
		where := fmt.Sprintf("the vhost %q has", found[0])
		if len(found) > 1 {
			where = "the vhosts " + strconv.Quote(found[0])
			for _, v := range found[1:min(len(found), vhostsSaid)] {
				where += ", " + strconv.Quote(v)
			}
			if len(found) > vhostsSaid {
				where += fmt.Sprintf(" and %d more", len(found)-vhostsSaid)
			}
			where += " have"
		}
		return fmt.Sprintf("; %s the %s %q: %s", where, n.kind(c), n.text, a.lineInVhost(c, found[0]))
	}
	return ""
}

// otherVhosts returns the vhosts with a queue or exchange of a name, or nil if the command has not missed it.
// Lists have only what the user may see, and cause no refusal in the audit log.
func (a *app) otherVhosts(ctx context.Context, conn *client.Conn, kind, name string) (found []string) {
	meant := name
	if a.vhost != "" {
		meant = a.vhost.Map(name)
	}
	atOnce := []client.ReadOption{client.Stale(), client.MissingShards(new([]string))} // advice does not wait for a leader
	for _, prefix := range []string{meant, vhost.Default.Map(name), vhost.Root} {
		var natives []string // a list ends with an empty name at an error
		if kind == "exchange" {
			for e := range conn.Exchanges(ctx, prefix, atOnce...) {
				natives = append(natives, e.Name)
			}
		} else {
			for q := range conn.Queues(ctx, prefix, atOnce...) {
				natives = append(natives, q.Name)
			}
		}
		for _, native := range natives {
			if native == meant {
				return nil
			}
			if v := vhost.Of(native); v.Map(name) == native {
				found = append(found, string(v))
			}
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// lineInVhost returns the command line with another --vhost. If the line may have a password or a message,
// which do not belong into logs, it says only what to change.
func (a *app) lineInVhost(c *cobra.Command, v string) string {
	flag := "--vhost " + remedy.Quote(v)
	if (c.Flags().Changed("url") && strings.ContainsAny(a.flags.url, "@?")) || strings.Contains(c.Use, "MESSAGE") {
		return "repeat the command with " + flag
	}
	line := []string{"ferry"}
	for i := 0; i < len(a.args); i++ {
		switch arg := a.args[i]; {
		case flag != "" && arg == "--":
			line, flag = append(line, flag, arg), ""
		case flag != "" && arg == "--vhost":
			i++
		case flag == "" || !strings.HasPrefix(arg, "--vhost="):
			line = append(line, remedy.Quote(arg))
		}
	}
	return strings.TrimSpace(strings.Join(append(line, flag), " "))
}

// listed returns the native prefix with which a list is read, and which of its items are wanted. args has the
// PREFIX, if one is given. amqpName is needed only for a name with a hash.
func (a *app) listed(args []string) (prefix string, wanted func(native, amqpName string) bool) {
	prefix = strings.Join(args, "")
	if a.vhost == "" {
		return prefix, func(string, string) bool { return true }
	}
	typed := prefix
	return a.vhost.Prefix(), func(native, amqpName string) bool {
		return a.vhost.Has(native) && strings.HasPrefix(cmp.Or(amqpName, vhost.Original(native, nil)), typed)
	}
}
