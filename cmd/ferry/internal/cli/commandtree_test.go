package cli

import (
	"slices"

	"github.com/spf13/cobra"
)

// commandTree returns the commands as the help shows them, without any variable in the environment.
func commandTree() *cobra.Command {
	root := (&app{Streams: Streams{Env: func(string) (string, bool) { return "", false }}}).root()
	addCompletion(root)
	root.InitDefaultHelpCmd()
	for _, c := range withSubcommands(root) {
		c.InitDefaultHelpFlag()
	}
	return root
}

// withSubcommands returns a command and all below it, except for hidden ones.
func withSubcommands(c *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{c}
	for _, sub := range c.Commands() {
		if !sub.Hidden {
			all = slices.Concat(all, withSubcommands(sub))
		}
	}
	return all
}
