package cli

import (
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
)

// consumerFlags are the flags of every command that consumes.
type consumerFlags struct {
	flags         *pflag.FlagSet
	lease         time.Duration
	prefetchBytes string
}

func addConsumer(c *cobra.Command) *consumerFlags {
	f := &consumerFlags{flags: c.Flags()}
	f.flags.DurationVar(&f.lease, "lease", 0, "time until an unsettled message goes to another consumer (default: the queue's setting)")
	f.flags.StringVar(&f.prefetchBytes, "prefetch-bytes", "8MiB", "limit of bytes in unsettled messages")
	return f
}

// options returns the options of the flags that are set.
func (f *consumerFlags) options() (opts []client.ConsumeOption, err error) {
	if f.flags.Changed("lease") {
		if err := within("lease", f.lease, client.MinLease, client.MaxLease); err != nil {
			return nil, err
		}
		opts = append(opts, client.WithLease(f.lease))
	}
	if f.flags.Changed("prefetch-bytes") {
		n, err := parseSize(f.prefetchBytes)
		if err != nil {
			return nil, usagef("--prefetch-bytes: %w", err)
		}
		if err := within("prefetch-bytes", n, 1, client.MaxPrefetchBytes); err != nil {
			return nil, err
		}
		opts = append(opts, client.WithPrefetchBytes(int(n)))
	}
	return opts, nil
}
