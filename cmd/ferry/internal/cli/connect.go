package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	timeoutVariable = "FERRY_TIMEOUT"
	defaultTimeout  = 10 * time.Second
	// largeRate is the bytes of a large message for which the default timeout grows by a second.
	largeRate = 256 << 10
	// sessionExpiry is short because no command resumes its session: what belongs
	// to the session of a killed command is removed soon.
	sessionExpiry = time.Minute
)

// remote adds the flags of a command that connects to a cluster.
func (a *app) remote(c *cobra.Command) *cobra.Command {
	f := c.Flags()
	f.StringVar(&a.flags.url, "url", a.env(urlVariable, defaultURL), "addresses of the cluster ("+urlVariable+")")
	f.StringVar(&a.flags.credentials, "credentials", "", "credentials `file`; its URL replaces the default ("+credentialsVariable+")")
	timeout := f.String("timeout", a.env(timeoutVariable, defaultTimeout.String()), "limit of connecting and of each request ("+timeoutVariable+")")
	run := c.RunE
	c.RunE = func(cmd *cobra.Command, args []string) error {
		var err error
		if a.flags.timeout, err = parseTimeout(*timeout); err != nil {
			return usagef("%s: %w", a.sourceOf(f, "timeout", timeoutVariable).name("timeout", timeoutVariable), err)
		}
		a.flags.timeoutGiven = f.Changed("timeout") || a.env(timeoutVariable, "") != ""
		a.chooseTarget(f)
		a.path = cmd.CommandPath()
		defer a.warnUnapplied()
		if err := a.findDeadLetterQueue(cmd); err != nil {
			return a.flags.explain(err)
		}
		return a.flags.explain(run(cmd, args))
	}
	return a.formatted(c)
}

func parseTimeout(text string) (time.Duration, error) {
	d, err := duration.Parse(text)
	switch {
	case err != nil:
		return 0, err
	case d <= 0:
		return 0, fmt.Errorf("%v is not above 0", d)
	}
	return d, nil
}

// connect connects to the cluster. The caller closes the connection.
func (a *app) connect(ctx context.Context, opts ...client.Option) (*client.Conn, error) {
	return a.connectTo(ctx, a.flags.url, opts...)
}

func (a *app) connectTo(ctx context.Context, url string, opts ...client.Option) (*client.Conn, error) {
	d := a.flags.timeout
	dial, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	expiry := min(max(sessionExpiry, d), client.MaxSessionExpiry) // the session must outlive a request
	opts = append([]client.Option{client.WithName(cmp.Or(a.path, "ferry")), client.WithRequestTimeout(d), client.WithSessionExpiry(expiry),
		client.WithCredentials(a.flags.credentials), client.WithStateFunc(a.loginWarning())}, opts...)
	c, err := client.Dial(dial, url, opts...)
	if errors.Is(err, client.ErrCredentials) {
		return nil, err
	}
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	return c, nil
}

// loginWarning returns a function that reports once that a running command was shut out. The command
// would otherwise wait silently for new credentials.
func (a *app) loginWarning() func(client.State, error) {
	warned := false
	return func(s client.State, err error) {
		switch {
		case s == client.Connected:
			warned = false
		case s == client.Reconnecting && !warned && (errors.Is(err, client.ErrDenied) || errors.Is(err, client.ErrHandshake)):
			warned = true
			a.say("Trying to log in again: %s", plainText(oneLine(a.flags.withAdvice(err))))
		}
	}
}

// silently is the option of a connection without loginWarning.
var silently = client.WithStateFunc(func(client.State, error) {})

// with connects and runs f within the timeout.
func (a *app) with(ctx context.Context, f func(context.Context, *client.Conn) error) error {
	return a.withUpload(ctx, 0, f)
}

// withUpload is like with, for an f that sends a body of so many bytes.
func (a *app) withUpload(ctx context.Context, bytes int, f func(context.Context, *client.Conn) error) error {
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		ctx, cancel := context.WithTimeout(ctx, a.flags.timeoutFor(bytes))
		defer cancel()
		return f(ctx, conn)
	})
}

// unbounded connects and runs f without a limit of its whole time. The timeout
// applies to each request.
func (a *app) unbounded(ctx context.Context, f func(context.Context, *client.Conn) error, opts ...client.Option) error {
	c, err := a.connect(ctx, opts...)
	if err != nil {
		return err
	}
	err = f(ctx, c)
	if e := c.Close(); err == nil && e != nil {
		err = fmt.Errorf("close: %w", e)
	}
	return err
}

// globals are the flags of every command that connects to a cluster.
type globals struct {
	target
	timeout time.Duration
	output  string

	timeoutGiven bool
}

// timeoutFor returns the limit of a request with a body of so many bytes.
func (g *globals) timeoutFor(bytes int) time.Duration {
	if g.timeoutGiven || bytes <= api.MaxMessageBytes {
		return g.timeout
	}
	return g.timeout + time.Duration(bytes/largeRate)*time.Second
}
