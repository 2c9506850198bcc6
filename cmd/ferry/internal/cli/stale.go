package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
)

func staleFlag(c *cobra.Command) *bool {
	return c.Flags().Bool("stale", false, "read the state of the connected node, without asking the leader")
}

func (a *app) readOptions(stale bool) []client.ReadOption {
	opts := []client.ReadOption{client.Unapplied(&a.unapplied)}
	if stale {
		opts = append(opts, client.Stale())
	}
	return opts
}

// warnUnapplied prints that the node has read its state without the end of its log.
func (a *app) warnUnapplied() {
	if a.unapplied > 0 {
		fmt.Fprintf(a.Err, "Log entries that the node has not applied yet: %d. Newer queues and messages may be missing here.\n", a.unapplied)
	}
}
