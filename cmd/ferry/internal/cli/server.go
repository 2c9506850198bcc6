package cli

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/top"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
)

func (a *app) server() *cobra.Command {
	c := &cobra.Command{
		Use:   "server",
		Short: "Run a node",
		Long: "Run a node. On SIGTERM, SIGINT or SIGHUP it transfers its leadership, finishes\n" +
			"running requests and ends with 0. A second SIGTERM or SIGINT ends it at once.\n\n" +
			"Every flag is also an environment variable and a key of the file that --config\n" +
			"names. A flag overrides the environment, the environment the file.\n\n" +
			"FERRY_USER and FERRY_PASSWORD close a new cluster, and give it an administrator.",
	}
	c.Flags().SortFlags = false
	c.SetUsageFunc(serverUsage)
	flags := config.Register(c.Flags())
	show := c.Flags().Bool("print-config", false, "print the effective settings as a file for --config, and end")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		settings, err := a.serverSettings(flags)
		if err != nil {
			return usageError{err}
		}
		if *show {
			_, err := fmt.Fprint(a.Out, settings.Print())
			return err
		}
		a.warnOfIgnored()
		return server.Run(cmd.Context(), settings, server.NewLogger(settings, a.Err), buildVersion())
	}
	return c
}

// serverUsage prints the flags in their groups. Each text stands below its flag, because the long names leave
// no room for a second column.
func serverUsage(c *cobra.Command) error {
	const width, indent = 80, "      "
	text, heading := "Usage:\n  "+c.UseLine()+"\n", ""
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if group := cmp.Or(config.GroupOf(f), "Other"); group != heading {
			heading = group
			text += "\n" + heading + ":\n"
		}
		var one pflag.FlagSet // formats the type and the default
		one.AddFlag(f)
		name, usage, _ := strings.Cut(strings.TrimSpace(one.FlagUsages()), "  ")
		text += "  " + name + "\n"
		for _, line := range top.Wrap(strings.TrimSpace(usage), width-len(indent)) {
			text += indent + line + "\n"
		}
	})
	_, err := fmt.Fprint(c.OutOrStderr(), text)
	return err
}

// serverSettings returns the settings of `ferry server`.
func (a *app) serverSettings(flags *config.Flags) (*config.Config, error) {
	c, err := config.Load(flags, a.Env)
	if err != nil {
		return nil, err
	}
	c.Founding = a.founding(c.Definitions, false)
	if !a.inContainer() {
		return c, nil
	}
	defaults := config.Default()
	defaults.Founding = c.Founding
	// No client of a container is on loopback, so the password would otherwise work for none.
	defaults.PasswordsWithoutTLS = c.TLSCert == "" && (c.Founding.Login != "" || c.Founding.Definitions != "")
	if c.Secure == "" && !hasNodeData(c.Data) && hasNodeData(filepath.Join(a.devDir(c.Data), "n1")) {
		defaults.Node = "n1"
	}
	if c, err = config.LoadOver(defaults, flags, a.Env); err != nil {
		return nil, err
	}
	return c, a.useDataOfDev(c)
}
