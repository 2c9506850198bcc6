package console

import (
	"context"
	"html/template"
	"slices"

	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Addresses, pages and actions work with native names. Templates show the names that AMQP programs use.

// lookupsMax is the number of names with a hash for which one request asks the cluster.
const lookupsMax = 300

// lookUpNames returns the names of one request. It asks the cluster only for names on which the user has a
// right, because each refusal goes into the audit log.
func (c *caller) lookUpNames(ctx context.Context) words.Names {
	lookups := 0
	return func(hashed string) string {
		if q := c.sampler.last().queue(hashed); q != nil && q.AMQPName != "" {
			return q.AMQPName
		}
		if name, known := c.originals[hashed]; known || lookups == lookupsMax || !c.may(access.Any, hashed) {
			return name
		}
		lookups++
		conn, err := c.connected(ctx)
		if err != nil {
			return ""
		}
		e, err := conn.Exchange(ctx, hashed)
		if err != nil {
			e.Labels, _ = conn.QueueLabels(ctx, hashed) // without them, the page shows the hash
		}
		c.originals[hashed] = e.Labels[vhost.NameLabel]
		return c.originals[hashed]
	}
}

// title returns a queue or exchange for a sentence, safe to show.
func (c *caller) title(native string) string { return c.names.Title(native) }

// heading returns the title of the page of a queue or exchange.
func (c *caller) heading(native string) string {
	if vhost.Of(native) == vhost.Default {
		return shown(c.names.Label(native))
	}
	return c.title(native)
}

// vhosts returns the vhosts in which the user sees a queue, sorted.
func (c *caller) vhosts() []vhost.Name {
	if c.seenVhosts == nil && c.sampler != nil && c.sampler.last() != nil {
		for _, q := range c.sampler.last().queues {
			c.seenVhosts = withVhost(c.seenVhosts, vhost.Of(q.Name))
		}
	}
	return slices.Clip(c.seenVhosts)
}

// withVhost adds a vhost to a sorted set.
func withVhost(all []vhost.Name, v vhost.Name) []vhost.Name {
	if i, found := slices.BinarySearch(all, v); !found {
		return slices.Insert(all, i, v)
	}
	return all
}

// onlyDefault reports whether a user with these vhosts need not hear of vhosts.
func onlyDefault(all []vhost.Name) bool {
	return len(all) == 0 || (len(all) == 1 && all[0] == vhost.Default)
}

// nameFunctions returns the functions of templates that depend on what the user may see.
func (c *caller) nameFunctions() template.FuncMap {
	exists := func(v vhost.Name) bool { return slices.Contains(c.vhosts(), v) }
	return template.FuncMap{
		"title":     c.title,
		"label":     func(native string) string { return words.Name(c.names.Label(native)) },
		"translate": func(text string) string { return c.names.Translate(shown(text), exists) },
		"line":      func(command *remedy.Command) string { return command.InVhost(c.names.Original).String() },
	}
}
