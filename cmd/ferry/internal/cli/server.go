package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/config"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/serve"
)

func (a *app) server() *cobra.Command {
	c := &cobra.Command{
		Use:   "server",
		Short: "Run a node",
		Long: "Run a node. On SIGTERM, SIGINT or SIGHUP it transfers its leadership, finishes running\n" +
			"requests and ends with 0. A second SIGTERM or SIGINT ends it at once.\n\n" +
			"Every flag is also an environment variable and a key of the file that --config\n" +
			"names. A flag overrides the environment, the environment the file.",
	}
	c.Flags().SortFlags = false
	flags := config.Register(c.Flags())
	show := c.Flags().Bool("print-config", false, "print the effective settings as a file for --config, and end")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		settings, err := config.Load(flags, a.Env)
		if err != nil {
			return usageError{err}
		}
		if *show {
			_, err := fmt.Fprint(a.Out, settings.Print())
			return err
		}
		return serve.Run(cmd.Context(), settings, serve.NewLogger(settings, a.Err), buildVersion())
	}
	return c
}

const healthAnswerMax = 4 << 10

// health checks whether a node is ready. A container without a shell can use it as
// its health check.
func (a *app) health() *cobra.Command {
	c := &cobra.Command{
		Use:   "health",
		Short: "Check whether a node is ready",
		Long: "Check whether a node is ready: exit code 0 if it is, 1 if it is not. It needs no\n" +
			"credentials: a node with TLS and users answers this request in plain HTTP, too.",
	}
	addr := c.Flags().String("http", a.env("FERRY_HTTP", config.Default().HTTP), "the node's HTTP address (FERRY_HTTP)")
	timeout := c.Flags().Duration("timeout", defaultTimeout/2, "limit of the request")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if *timeout <= 0 {
			return usagef("--timeout: %v is not above 0", *timeout)
		}
		if *addr == config.HTTPOff {
			return usagef("--http: a node with --http off has no health page: give it a loopback address, or use ferry cluster status")
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), *timeout)
		defer cancel()
		local, err := config.LocalAddr(*addr)
		if err != nil {
			return usagef("--http: %v", err)
		}
		answer, err := askReady(ctx, "http://"+local+"/readyz")
		if err != nil {
			// Not wrapped, so that the exit code is 1 for every error.
			return errors.New(err.Error())
		}
		_, err = fmt.Fprintln(a.Out, answer)
		return err
	}
	return c
}

func askReady(ctx context.Context, url string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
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

// Version is set by the linker.
var Version = "dev"

func (a *app) version() *cobra.Command {
	var modules bool
	c := &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		RunE: func(*cobra.Command, []string) error {
			revision := ""
			if info, ok := debug.ReadBuildInfo(); ok {
				if modules {
					return printModules(a.Out, info.Deps)
				}
				for _, s := range info.Settings {
					if s.Key == "vcs.revision" && len(s.Value) >= 12 {
						revision = " (" + s.Value[:12] + ")"
					}
				}
			}
			_, err := fmt.Fprintf(a.Out, "ferry %s%s %s %s/%s\n", buildVersion(), revision, runtime.Version(), runtime.GOOS, runtime.GOARCH)
			return err
		},
	}
	c.Flags().BoolVar(&modules, "modules", false, "list the modules in this program, with their licences and source code")
	return c
}
