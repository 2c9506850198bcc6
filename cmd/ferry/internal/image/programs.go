package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/server/config"
)

// This file has the programs of RabbitMQ's and ElasticMQ's images that Compose files call. In our image they
// are links to ferry, which scripts/container/root.sh makes.

const (
	checkLimit      = 10 * time.Second
	startupLimit    = 5 * time.Minute // of await_startup
	startupPoll     = 200 * time.Millisecond
	healthAnswerMax = 4 << 10
)

// Program returns the program that a container asks for, by the name of a link or as its command.
// It returns nil for the commands of ferry.
func (p Process) Program(program string, words []string) func(context.Context) error {
	if !p.InContainer() {
		return nil
	}
	programs := map[string]func(context.Context, []string) error{
		"rabbitmqctl": p.rabbitmqctl, "rabbitmq-diagnostics": p.rabbitmqctl, "rabbitmq-plugins": p.rabbitmqPlugins,
		"rabbitmq-server": p.rabbitmqServer, "nc": p.netcat, "curl": p.curl, "sh": execFirst("sh"), "bash": runBash,
	}
	if programs[path.Base(program)] != nil {
		words = append([]string{program}, words...)
	} else if len(words) > 1 && path.Base(words[0]) == "docker-entrypoint.sh" {
		words = words[1:]
	}
	switch {
	case len(words) > 0 && strings.HasPrefix(words[0], "-D"):
		return func(ctx context.Context) error { return p.elasticmq(ctx, words) }
	case len(words) == 0 || strings.HasPrefix(words[0], "-"):
		return nil
	}
	run := programs[path.Base(words[0])]
	if run == nil && strings.Contains(words[0], "/") { // a mounted script
		run = execFirst(words[0])
	}
	if run == nil {
		return nil
	}
	return func(ctx context.Context) error { return run(ctx, words[1:]) }
}

// execFirst returns a function that replaces the process by the first of the programs that exists.
func execFirst(names ...string) func(context.Context, []string) error {
	return func(_ context.Context, args []string) (err error) {
		for _, name := range names {
			var file string
			if file, err = exec.LookPath(name); err == nil {
				err = syscall.Exec(file, append([]string{name}, args...), os.Environ())
				return fmt.Errorf("run %s: %w; a script must begin with #!/bin/sh", file, err)
			}
		}
		return err
	}
}

// runBash runs sh in place of Bash, unless the base image has Bash.
func runBash(ctx context.Context, args []string) (err error) {
	const bash = "/bin/bash"
	if !pathExists(bash) {
		if args, err = bashToSh(args); err != nil {
			return err
		}
	}
	return execFirst(bash, "sh")(ctx, args)
}

// bashToSh rewrites the redirections of `bash -c SCRIPT` that health checks use and sh lacks. One to /dev/tcp
// opens /dev/null if `nc -z` succeeds, and fails otherwise.
func bashToSh(args []string) ([]string, error) {
	at := slices.IndexFunc(args, regexp.MustCompile(`^-[a-z]*c[a-z]*$`).MatchString) + 1
	if at == 0 || at == len(args) {
		return args, nil
	}
	script := regexp.MustCompile(`([<>] *"?)/dev/tcp/([\w.:${}-]+)/([\w${}]+)`).ReplaceAllString(args[at], "$1$$(nc -z $2 $3 && echo /dev/null)")
	if use := regexp.MustCompile(`[<>]& *[3-9]`).FindString(script); use != "" && script != args[at] {
		return nil, usagef("bash: %s: in this image /dev/tcp only tests a port, and carries no data; use curl or wget", use)
	}
	// To dash, &> starts a job in the background, which always succeeds.
	script = regexp.MustCompile(`([^&])&> */dev/null`).ReplaceAllString(script, "$1 >/dev/null 2>&1")
	return slices.Replace(slices.Clone(args), at, at+1, script), nil
}

func (p Process) rabbitmqServer(ctx context.Context, args []string) error {
	if len(args) > 0 && !slices.Equal(args, []string{"start"}) {
		return usagef("rabbitmq-server takes no arguments here: use `ferry dev` or `ferry server`, and & in place of -detached")
	}
	return p.StartNode(ctx)
}

// elasticmq starts the node of a service whose command has the Java properties of ElasticMQ.
func (p Process) elasticmq(ctx context.Context, properties []string) error {
	for _, property := range properties {
		switch name, _, _ := strings.Cut(property, "="); {
		case strings.HasPrefix(name, "-Dnode-address."):
			p.say("%.80s has no effect: a queue URL has the host and port of the request.", name)
		case property != "-Dconfig.file=/opt/elasticmq.conf":
			return usagef("%.80s is not read: remove it, and mount ElasticMQ's settings at /opt/elasticmq.conf", name)
		}
	}
	return p.rabbitmqServer(ctx, nil)
}

// builtInPlugins says what FerryMQ has in place of a plugin.
var builtInPlugins = map[string]string{
	"rabbitmq_management":               "the management API and the console are built in",
	"rabbitmq_management_agent":         "the management API is built in",
	"rabbitmq_consistent_hash_exchange": "this exchange type is built in",
	"rabbitmq_delayed_message_exchange": "this exchange type is built in",
	"rabbitmq_prometheus":               "metrics are built in, but with other names and on the port of " + HTTPVariable,
}

func (p Process) rabbitmqPlugins(_ context.Context, args []string) error {
	args = slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return strings.HasPrefix(arg, "-") })
	if len(args) < 2 || args[0] != "enable" {
		return usagef("FerryMQ has no plugins: remove this command, and see `ferry help`")
	}
	for _, name := range args[1:] {
		if builtInPlugins[name] == "" {
			return usagef("FerryMQ has nothing in place of the plugin %.80q: remove it if your programs do not need it", name)
		}
		p.say("%s: %s.", name, builtInPlugins[name])
	}
	return nil
}

// rabbitCheck is a subcommand that fails unless the node is ready.
type rabbitCheck struct {
	passed string // is printed; scripts search for some of these words
	query  string // of /readyz
	waits  bool
	dials  bool // its argument is a port or a protocol
}

var rabbitChecks = map[string]rabbitCheck{
	"ping":                    {passed: "Ping succeeded"},
	"status":                  {},
	"cluster_status":          {},
	"is_running":              {},
	"check_running":           {passed: "FerryMQ is fully booted and running"},
	"check_virtual_hosts":     {},
	"check_port_connectivity": {}, // a node that cannot open one of its ports does not start
	"check_port_listener":     {dials: true},
	"check_protocol_listener": {dials: true},
	"check_alarms":            {query: "?alarms"},
	"check_local_alarms":      {query: "?alarms"},
	"node_health_check":       {query: "?alarms", passed: "Health check passed"},
	"await_startup":           {waits: true},
	"wait":                    {waits: true},
}

// FerryCommands has the command to use for a subcommand that contains a word. The first match counts.
var FerryCommands = []struct{ Words, Command string }{
	{"add_user", "user add"}, {"delete_user", "user remove"}, {"password", "user password"},
	{"list_user list_permissions", "user list"}, {"clear_permissions", "user revoke"},
	{"permissions user_tags", "user grant"}, {"limits", "user limit"}, {"authenticate", "whoami"},
	{"list_vhosts policies export_definitions", "export"}, {"vhost definitions", "apply"},
	{"clear_policy clear_operator_policy", "policy delete"}, {"policy", "policy set"},
	{"purge_queue", "queue purge"}, {"delete_queue", "queue delete"}, {"queue", "queue list"},
	{"exchanges", "exchange list"}, {"bindings", "exchange bindings"}, {"consumers", "consumer list"},
	{"close_", "connection close"}, {"connections channels", "connection list"},
	{"join_cluster environment listeners", "server"}, {"forget_cluster_node", "cluster remove"},
	{"alarms memory nodes report", "cluster status"}, {"version", "version"}, {"check", "health"},
}

func refuseRabbitCommand(name string) error {
	command := "help"
	for _, c := range FerryCommands {
		if slices.ContainsFunc(strings.Fields(c.Words), func(word string) bool { return strings.Contains(name, word) }) {
			command = c.Command
			break
		}
	}
	return usagef("this is FerryMQ, which has the health checks of RabbitMQ's tools, but not %.40q: use `ferry %s`", name, command)
}

// rabbitmqctl also serves as rabbitmq-diagnostics.
func (p Process) rabbitmqctl(ctx context.Context, args []string) error {
	f := programFlags("quiet", "silent", "longnames")
	node, seconds := f.StringP("node", "n", "", ""), f.Uint32P("timeout", "t", 0, "")
	f.StringP("vhost", "p", "", "")
	f.StringP("pid", "P", "", "")
	f.String("erlang-cookie", "", "")
	err := f.Parse(args)
	check, known := rabbitChecks[f.Arg(0)]
	switch {
	case !known && (err == nil || f.NArg() > 0):
		return refuseRabbitCommand(cmp.Or(f.Arg(0), "help"))
	case err != nil:
		return usagef("%v: this is FerryMQ, so use `ferry health` or `ferry cluster status`", err)
	case f.NArg() > 2, f.Arg(0) != "wait" && check.dials != (f.NArg() == 2):
		return usagef("%s: wrong number of arguments; && and | need CMD-SHELL", f.Arg(0))
	}
	limit := checkLimit
	if check.waits {
		limit = startupLimit
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(time.Duration(*seconds)*time.Second, limit))
	defer cancel()
	_, host, _ := strings.Cut(*node, "@")
	err = p.checkNode(ctx, host, check.query)
	for err != nil && check.waits && ctx.Err() == nil {
		select {
		case <-time.After(startupPoll):
			err = p.checkNode(ctx, host, check.query)
		case <-ctx.Done():
		}
	}
	if err == nil && check.dials {
		_, err = dialPort(ctx, cmp.Or(host, "localhost"), p.portOf(f.Arg(1)))
	}
	if err != nil {
		return errors.New(err.Error()) // not wrapped, so that the exit code is 1 for every error
	}
	_, err = fmt.Fprintln(p.Out, cmp.Or(check.passed, "FerryMQ is ready: `ferry cluster status` has the details"))
	return err
}

// programFlags returns a set with switches that have no effect. Each also has its first letter as a name.
func programFlags(switches ...string) *pflag.FlagSet {
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.SetOutput(io.Discard)
	for _, name := range switches {
		f.BoolP(name, name[:1], false, "")
	}
	return f
}

// checkNode asks /readyz of the container's node, or at the same port of another host.
func (p Process) checkNode(ctx context.Context, host, query string) error {
	addr, err := config.LocalAddr(p.env(HTTPVariable, config.Default().HTTP))
	if err != nil {
		return fmt.Errorf("health checks need an address in %s: %w", HTTPVariable, err)
	}
	own, port, _ := net.SplitHostPort(addr)
	_, err = AskReady(ctx, "http://"+net.JoinHostPort(cmp.Or(host, own), port)+"/readyz"+query)
	if _, unreachable := errors.AsType[*url.Error](err); unreachable && host == "" {
		return fmt.Errorf("%w%s", err, HTTPAdvice)
	}
	return err
}

// HTTPAdvice ends the text of an error if nothing answers at the address in HTTPVariable. The image sets the
// variable, and a health check does not see the node's flags.
const HTTPAdvice = "; if the node has another HTTP address from --http or --port, set " + HTTPVariable + " to that address in the container's environment"

// AskReady returns the answer of a node's page /readyz, which is also the error if the node is not ready.
func AskReady(ctx context.Context, page string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, page, nil)
	if err != nil {
		return "", err
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return "", err
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, healthAnswerMax))
	if e := response.Body.Close(); err == nil {
		err = e
	}
	answer := strings.TrimSpace(string(body))
	if err == nil && response.StatusCode != http.StatusOK {
		err = errors.New(answer)
	}
	return answer, err
}

// portOf returns the port of a protocol. It returns any other word as it is.
func (p Process) portOf(word string) string {
	addrs := map[string]string{"amqp": p.env("FERRY_AMQP", ":5672"), "http": p.env("FERRY_API", ":15672")}
	_, port, _ := net.SplitHostPort(addrs[strings.TrimRight(word, "019.-")]) // amqp091 and amqp1.0 are amqp
	return cmp.Or(port, word)
}

// dialPort connects to a port, and reports whether it is one of this machine.
func dialPort(ctx context.Context, host, port string) (local bool, _ error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(host, port))
	if err != nil {
		return false, err
	}
	to := conn.RemoteAddr().(*net.TCPAddr).IP
	return to.IsLoopback() || to.Equal(conn.LocalAddr().(*net.TCPAddr).IP), conn.Close()
}

// netcat runs `nc -z HOST PORT`, and leaves all other uses to BusyBox. Not every BusyBox has -z.
func (p Process) netcat(ctx context.Context, args []string) error {
	f := programFlags("zero", "verbose", "numeric")
	seconds := f.Uint32P("wait", "w", 0, "")
	if f.Parse(args) != nil || !f.Changed("zero") || f.NArg() != 2 {
		return execFirst("/bin/nc", "/usr/bin/nc")(ctx, args)
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(time.Duration(*seconds)*time.Second, checkLimit))
	defer cancel()
	err := p.checkPort(ctx, f.Arg(0), f.Arg(1))
	if err == nil && f.Changed("verbose") {
		p.say("%s %s open", f.Arg(0), f.Arg(1))
	}
	return err
}

// checkPort fails if a port is closed, or belongs to this container while its node is not ready. An open port
// proves too little, because a node listens before it is ready, so that early clients wait.
func (p Process) checkPort(ctx context.Context, host, port string) error {
	local, err := dialPort(ctx, host, port)
	if local && p.env(HTTPVariable, "") != config.HTTPOff {
		err = p.checkNode(ctx, "", "")
		if e, ok := errors.AsType[*url.Error](err); ok && !e.Timeout() {
			err = nil // no node runs here, so the port is another program's
		}
	}
	if err != nil {
		return errors.New(err.Error()) // for the exit code 1
	}
	return nil
}
