package console

import (
	"context"
	"net/http"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

// caller is the user of one request. Pages and actions reach the cluster only through a caller,
// so the node applies this user's rights to everything that they show or change.
type caller struct {
	console   *Console
	principal access.Principal // zero without Options.Users
	remote    string
	sampler   *sampler
	may       rights

	names      words.Names
	originals  map[string]string // the AMQP names that this request has learned, by native name
	seenVhosts []vhost.Name      // see vhosts

	conn    *client.Conn // nil until connected is called
	release func()
}

// rights reports whether a user is expected to have a right. The node decides.
type rights func(verb access.Verb, name string) bool

func (o *Options) rightsOf(user string) rights {
	if o.Users == nil {
		return func(access.Verb, string) bool { return true }
	}
	rules := o.Users.Rules()
	return func(verb access.Verb, name string) bool { return rules.May(user, verb, name) }
}

// connect returns a connection with the rights of a user, and the function that gives it up.
func (o *Options) connect(ctx context.Context, p access.Principal, remote string) (conn *client.Conn, release func(), err error) {
	if o.Users == nil {
		return o.Conn, func() {}, nil
	}
	if conn, err = o.Users.Connect(ctx, p, remote); err != nil {
		return nil, nil, err
	}
	return conn, func() { conn.Close() }, nil // all its operations were answered
}

// asCaller returns a handler that identifies the user before it calls serve.
func (c *Console) asCaller(serve func(*caller, http.ResponseWriter, *http.Request)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		from, err := c.identify(r)
		if err != nil {
			c.refuse(w, r, err)
			return
		}
		defer from.close()
		serve(from, w, r)
	}
}

func (c *Console) identify(r *http.Request) (_ *caller, err error) {
	from := &caller{console: c, remote: r.RemoteAddr, originals: map[string]string{}}
	from.names = from.lookUpNames(r.Context())
	if c.o.Users != nil {
		if from.principal, err = c.o.Users.Identify(r, loginOf(r)); err != nil {
			return nil, err
		}
		if from.principal.User == access.AnonymousUser && !c.knowsHost(r) { // a starting node has learned its users since guard
			return nil, errForeignHost
		}
	}
	from.may = c.o.rightsOf(from.principal.User)
	if from.sampler, err = c.samplers.of(from.principal.User); err == nil {
		from.sampler.visit(r.Context())
	}
	return from, err
}

// connected returns the connection of the request. Requests do not share one, so that the audit
// log has the address of each browser.
func (c *caller) connected(ctx context.Context) (_ *client.Conn, err error) {
	if c.conn == nil {
		c.conn, c.release, err = c.console.o.connect(ctx, c.principal, c.remote)
	}
	return c.conn, err
}

func (c *caller) close() {
	if c.release != nil {
		c.release()
	}
}

// loggedOut reports whether the user, token or sign-in has ended since the request. Any goroutine may call it.
func (c *caller) loggedOut() bool {
	users := c.console.o.Users
	if users == nil {
		return false
	}
	rules := users.Rules() // they are closed while the node does not know the users, which passes
	return rules != access.ClosedRules() && !rules.Valid(c.principal, time.Now())
}

// moves reports whether the user may edit the messages of a queue.
func (c *caller) moves(queue string) bool {
	return c.may(access.Manage, queue) && c.may(access.Consume, queue) && c.may(access.Publish, queue)
}

// seesBodies reports whether pages show the headers and bodies of a queue's messages.
func (c *caller) seesBodies(queue string) bool {
	return !c.console.o.HideBodies && c.may(access.Consume, queue)
}

// managesSome reports whether there is a name with which the user may create a queue.
func (c *caller) managesSome() bool {
	users := c.console.o.Users
	return users == nil || users.Rules().MaySome(c.principal.User, access.Manage)
}
