package cli

import (
	"cmp"
	"fmt"
	"regexp"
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
			"FERRY_USER and FERRY_PASSWORD make a new cluster require a login, and give it an\n" +
			"administrator. To try three nodes on one machine, use ferry dev.",
		Example: "  # A single node\n" +
			"  ferry server --bootstrap-expect 1\n" +
			"  # The first of three nodes; ferry secure init makes its directory\n" +
			"  ferry server --bootstrap-expect 3 --join 10.0.0.2:7701,10.0.0.3:7701 \\\n" +
			"    --listen 10.0.0.1:7700 --gossip 10.0.0.1:7701 --secure secure/n1",
	}
	c.PersistentPreRunE = outliveReaders
	c.Flags().SortFlags = false
	c.SetUsageFunc(serverUsage)
	flags := config.Register(c.Flags())
	show := c.Flags().Bool("print-config", false, "print the effective settings as a file for --config, and end")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		settings, err := a.image().ServerSettings(flags)
		if err != nil {
			return usageError{err}
		}
		if *show {
			if warning := settings.DiskLowWarning(); warning != "" { // a node logs it
				a.say("Warning: %s.", warning)
			}
			_, err := fmt.Fprint(a.Out, settings.Print())
			return err
		}
		a.image().WarnOfIgnored()
		return server.Run(cmd.Context(), settings, server.NewLogger(settings, a.Err), buildVersion())
	}
	return c
}

// shortDefault matches a default that fits into a line.
var shortDefault = regexp.MustCompile(`\(default[^)]{1,65}\)`)

// serverUsage prints the flags in their groups. Each text stands below its flag, because the long names leave
// no room for a second column.
func serverUsage(c *cobra.Command) error {
	const width, indent = 80, "      "
	const glue = "~" // stands for a space at which no line ends
	text, heading := "Examples:\n"+c.Example+"\n\nUsage:\n  "+c.UseLine()+"\n", ""
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if group := cmp.Or(config.GroupOf(f), "Other"); group != heading {
			heading = group
			text += "\n" + heading + ":\n"
		}
		var one pflag.FlagSet // formats the type and the default
		one.AddFlag(f)
		name, usage, _ := strings.Cut(strings.TrimSpace(one.FlagUsages()), "  ")
		text += "  " + strings.Replace(name, " mark", " size|percent", 1) + "\n"
		usage = shortDefault.ReplaceAllStringFunc(usage, strings.NewReplacer(" ", glue).Replace)
		for _, line := range top.Wrap(strings.TrimSpace(usage), width-len(indent)) {
			text += indent + strings.ReplaceAll(line, glue, " ") + "\n"
		}
	})
	_, err := fmt.Fprint(c.OutOrStderr(), text)
	return err
}
