package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/internal/config"
	"github.com/ferrymq/ferrymq/server"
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
		return server.Run(cmd.Context(), settings, server.NewLogger(settings, a.Err), buildVersion())
	}
	return c
}
