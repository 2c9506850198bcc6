package management

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/permission"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	hostBytes    = 1024 // the memory of a host
	maxDeletions = 32   // at once, when a virtual host is deleted
	skipAfter    = 500  // queues. It is a page of the client, so that no further query is wasted
)

// enterVhost limits the request to a virtual host. It refuses a wrong one, because an autoscaler would take
// an empty list for a lack of work.
func (c *call) enterVhost(name string) (err error) {
	rules := c.o.Rules()
	switch c.vhost, err = vhost.Parse(name); {
	case err != nil:
		return door.Invalid("%v", err)
	case !rules.MayUnder(c.user(), c.vhost.Prefix()):
		return door.Problemf(api.CodeDenied, "user %s has no right in vhost '%s': see ferry user grant", c.user(), name)
	case !policy.VhostExists(rules, c.vhost):
		return errNotFound
	}
	return nil
}

// prefix returns the text with which all native names begin that the request covers.
func (c *call) prefix() string { return cmp.Or(c.vhost, vhost.Default).Prefix() }

func (c *call) covers(native string) bool { return c.vhost == "" || c.vhost.Has(native) }

// vhostOf returns the virtual host of a native name that the request covers.
func (c *call) vhostOf(native string) vhost.Name {
	if c.vhost != "" {
		return c.vhost
	}
	v := vhost.Of(native)
	if vhost.IsHashed(string(v)) { // its name is too long for a native one
		for _, listed := range c.o.Rules().Extras().Vhosts {
			if v.Is(listed.Name) {
				return vhost.Name(listed.Name)
			}
		}
	}
	return v
}

// host is a virtual host with the sums of what the caller may see in it.
type host struct {
	Name        vhost.Name `json:"name"`
	Description string     `json:"description"`
	Tags        []string   `json:"tags"`
	QueueType   string     `json:"default_queue_type"`
	Tracing     bool       `json:"tracing"`
	State       object     `json:"cluster_state"` // only at this node
	Stats       stats      `json:"message_stats"`
	counts
	queues, exchanges, consumers int
}

// survey returns the virtual hosts of the request that are listed or in use, ordered by name.
func (c *call) survey() ([]*host, error) {
	m := meter{rates: c.rates}
	return c.hosts(func(of hostOf) error {
		return c.eachSummary(func(q *client.QueueInfo) error {
			h, err := of(q.Name)
			h.counts.add(q)
			h.Stats.add(m.stats(q))
			h.queues, h.consumers = h.queues+1, h.consumers+consumersOf(q)
			return err
		})
	})
}

// errSkip ends a list of queues that continues at a later name.
var errSkip = errors.New("skip the other queues of the vhost")

// hostsWithoutSums is like survey, but skips most queues of a large virtual host.
func (c *call) hostsWithoutSums() ([]*host, error) {
	return c.hosts(func(of hostOf) error {
		after, err := "", errSkip
		for errors.Is(err, errSkip) {
			seen := 0
			err = c.eachSummary(func(q *client.QueueInfo) error {
				seen++
				if _, err := of(q.Name); err != nil || seen < skipAfter {
					return err
				}
				after = endOfRun(q.Name)
				return errSkip
			}, client.After(after))
		}
		return err
	})
}

// endOfRun returns a text up to which all names after a native name are in the same virtual host.
func endOfRun(native string) string {
	const beyond = "\x7f" // all bytes of names are less
	switch prefix := vhost.PrefixOf(native); {
	case prefix != "":
		return prefix + beyond
	case native < vhost.Root:
		return vhost.Root
	case strings.HasPrefix(native, vhost.Root):
		return native
	}
	return beyond
}

// hostOf returns the virtual host of a native name, which is then in use.
type hostOf func(native string) (*host, error)

// hosts returns the virtual hosts that are listed, have policies or exchanges, or are used by addQueues.
func (c *call) hosts(addQueues func(hostOf) error) ([]*host, error) {
	x, err := c.conn.Extras(c.Context())
	if err != nil {
		return nil, err
	}
	if x.Vhost(string(vhost.Default)) == nil && c.o.Rules().MayUnder(c.user(), "") {
		x.SetVhost(access.Vhost{Name: string(vhost.Default)})
	}
	for _, p := range x.Policies {
		if x.Vhost(p.Vhost) == nil {
			x.SetVhost(access.Vhost{Name: p.Vhost})
		}
	}
	hosts := map[vhost.Name]*host{}
	for _, v := range x.Vhosts {
		if name := vhost.Name(v.Name); c.vhost == "" || c.vhost == name {
			hosts[name] = c.newHost(v)
		}
	}
	of := func(native string) (_ *host, err error) {
		v := c.vhostOf(native)
		if hosts[v] == nil {
			hosts[v] = c.newHost(access.Vhost{Name: string(v)})
			if len(hosts) > access.MaxVhosts {
				err = c.Reserve(hostBytes)
			}
		}
		return hosts[v], err
	}
	err = cmp.Or(addQueues(of), c.eachExchange(func(e *client.ExchangeInfo) error {
		h, err := of(e.Name)
		if !e.Standard {
			h.exchanges++
		}
		return err
	}))
	return slices.SortedFunc(maps.Values(hosts), func(a, b *host) int { return cmp.Compare(a.Name, b.Name) }), err
}

func (c *call) newHost(v access.Vhost) *host {
	return &host{Name: vhost.Name(v.Name), Description: v.Description, QueueType: cmp.Or(v.DefaultQueueType, c.o.QueueType, policy.Classic),
		State: object{c.conn.Node(): "running"}, Tags: strings.FieldsFunc(v.Tags, func(r rune) bool { return r == ',' })}
}

func addVhosts(l *list) error {
	hosts, err := l.survey()
	for i := 0; i < len(hosts) && err == nil; i++ {
		err = l.add(string(hosts[i].Name), func() any { return hosts[i] })
	}
	return err
}

func (c *call) host() (*host, error) {
	hosts, err := c.survey()
	if err != nil || len(hosts) == 0 {
		return nil, cmp.Or[error](err, errNotFound)
	}
	return hosts[0], nil
}

func showVhost(c *call) error { return c.answer(c.host()) }

// tags is a text with commas, which JSON can also have as a list.
type tags string

func (t *tags) UnmarshalJSON(data []byte) error {
	var list []string
	if json.Unmarshal(data, &list) == nil {
		*t = tags(strings.Join(list, ","))
		return nil
	}
	err := json.Unmarshal(data, (*string)(t))
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		e.Field = "tags" // package json adds no field to the errors of this method
	}
	return err
}

func putVhost(c *call) error {
	var body struct {
		Description string `json:"description"`
		Tags        tags   `json:"tags"`
		QueueType   string `json:"default_queue_type"`
		OldType     string `json:"defaultqueuetype"` // the name in RabbitMQ 3.11, which later releases still read
		Tracing     flag   `json:"tracing"`
		Protected   any    `json:"protected_from_deletion"`
	}
	if err := c.readBody(&body); err != nil {
		return err
	}
	if body.Tracing {
		return door.Invalid("a vhost has no tracing: use ferry trace")
	}
	if body.QueueType = cmp.Or(body.QueueType, body.OldType); body.QueueType == "undefined" { // how RabbitMQ and Terraform write none
		body.QueueType = ""
	}
	given := access.Vhost{Name: c.path["name"], DefaultQueueType: body.QueueType}
	if err := declaration.CheckVhost(given); err != nil {
		return door.Invalid("%v", err)
	}
	var created bool
	_, err := c.conn.ChangeExtras(c.Context(), func(_ *access.Document, x *access.Extras) error {
		old := x.Vhost(given.Name)
		if old == nil && body.Protected == true && !vhost.Default.Is(given.Name) { // for an existing one, a script may only repeat it
			return door.Invalid("protected_from_deletion is not supported: an administrator can delete every vhost, so give that tag only to those who may")
		}
		v := *cmp.Or(old, &given)
		v.Description, v.Tags, v.DefaultQueueType = body.Description, string(body.Tags), cmp.Or(body.QueueType, v.DefaultQueueType)
		x.SetVhost(v)
		created = old == nil
		return nil
	})
	if err == nil && body.Protected == true {
		c.o.Logger.Warn("protected_from_deletion has no effect: an administrator can delete the vhost", "vhost", given.Name)
	}
	return c.done(created, err)
}

// deleteVhost removes the entry last, so that a repeated request finishes an interrupted one.
func deleteVhost(c *call) error {
	c.Detach()
	ctx := c.Context()
	if _, err := c.conn.Access(ctx); err != nil { // it needs the right admin, as the last step does
		return err
	}
	if c.vhost == vhost.Default {
		return door.Invalid("the vhost / also has the queues of all other protocols: ferry queue delete removes one with its messages, permanently")
	}
	histories, err := c.historyNames()
	if err == nil && len(histories) == 0 { // a history outlives its source, and may be all that a vhost has
		_, err = c.host()
	}
	if err != nil {
		return err
	}
	var running errgroup.Group
	running.SetLimit(maxDeletions)
	for _, name := range histories {
		running.Go(func() error { return unlessGone(c.conn.DeleteQueue(ctx, name)) })
	}
	err = cmp.Or(c.eachSummary(func(q *client.QueueInfo) error {
		name := q.Name
		running.Go(func() error { return unlessGone(c.conn.DeleteQueue(ctx, name, client.Force())) })
		return nil
	}), c.eachExchange(func(e *client.ExchangeInfo) error {
		running.Go(func() error { return unlessGone(removeExchange(ctx, c.conn, e)) })
		return nil
	}), running.Wait())
	if err == nil {
		_, err = c.conn.ChangeExtras(ctx, func(d *access.Document, x *access.Extras) error {
			for i := range d.Users {
				permission.Account{User: &d.Users[i]}.Leave(c.vhost)
			}
			x.Vhosts = slices.DeleteFunc(x.Vhosts, func(v access.Vhost) bool { return c.vhost.Is(v.Name) })
			x.Policies = slices.DeleteFunc(x.Policies, func(p access.Policy) bool { return c.vhost.Is(p.Vhost) })
			return nil
		})
	}
	if err != nil {
		return door.Problemf(api.CodeUnknownOutcome, "the vhost may be deleted in part: repeat the request: %v", door.ProblemOf(err))
	}
	return c.done(false, nil)
}

// historyNames returns the names of the histories in the request's virtual host.
func (c *call) historyNames() (names []string, _ error) {
	for h, err := range c.conn.Histories(c.Context(), c.prefix()) {
		if err != nil {
			return nil, err
		}
		if c.covers(h.Name) {
			names = append(names, h.Name)
		}
	}
	return names, nil
}

// removeExchange deletes an exchange, or the bindings and the alternate of a standard one.
func removeExchange(ctx context.Context, conn *client.Conn, e *client.ExchangeInfo) error {
	if !e.Standard {
		return conn.DeleteExchange(ctx, e.Name)
	}
	if e.Alternate != "" { // its own name removes the alternate
		if _, err := conn.CreateExchange(ctx, e.Name, client.Exchange{Type: e.Type, Alternate: e.Name}); err != nil {
			return err
		}
	}
	for b, err := range conn.Bindings(ctx, client.BindingFilter{Source: e.Name}) {
		if err == nil && b.ToExchange { // the others end with their queues
			err = conn.Unbind(ctx, b.Binding)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
