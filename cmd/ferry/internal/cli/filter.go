package cli

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
)

var (
	stateWords = []client.MessageState{client.Ready, client.Leased, client.Scheduled, client.Retrying, client.Parked}
	deathWords = []string{"failures", "rejected", "expired", "overflow", "group"}
)

// filterNames are the flags of filterFlags.
var filterNames = []string{"id", "sender-id", "dedup-id", "header", "reason", "error", "died-in", "group", "tenant", "state", "older-than", "younger-than"}

// filterFlags select messages of a queue.
type filterFlags struct {
	flags         *pflag.FlagSet
	ids           []string
	senderID      string
	dedupID       string
	header        string
	reason        string
	error         string
	diedIn        string
	group, tenant string
	states        []string
	older         time.Duration
	younger       time.Duration
}

// addFilter adds the flags that select messages.
func addFilter(c *cobra.Command) *filterFlags {
	o := &filterFlags{flags: c.Flags()}
	f := o.flags
	f.StringSliceVar(&o.ids, "id", nil, "only these; may be repeated")
	f.StringVar(&o.senderID, "sender-id", "", "only with this AMQP message ID, correlation ID, deduplication ID or trace ID")
	f.StringVar(&o.dedupID, "dedup-id", "", "only with this deduplication ID, such as the key of a unique job")
	f.StringVar(&o.header, "header", "", "only with this header: name or name=value")
	f.StringVar(&o.error, "error", "", "only dead letters whose last error contains this text")
	f.StringVar(&o.diedIn, "died-in", "", "only dead letters that died in this queue")
	f.StringVar(&o.reason, "reason", "", "only dead letters with this reason: "+strings.Join(deathWords, ", "))
	f.StringVar(&o.group, "group", "", "only of this message group")
	f.StringVar(&o.tenant, "tenant", "", "only of this tenant")
	f.DurationVar(&o.older, "older-than", 0, "only enqueued at least this long ago")
	f.DurationVar(&o.younger, "younger-than", 0, "only enqueued at most this long ago")
	words(c, "reason", deathWords)
	return o
}

func (o *filterFlags) addState(c *cobra.Command) {
	c.Flags().StringSliceVar(&o.states, "state", nil, "only in these states: "+strings.Join(stateNames(), ", "))
	words(c, "state", stateNames())
}

func stateNames() (all []string) {
	for _, s := range stateWords {
		all = append(all, s.String())
	}
	return all
}

// given reports whether any of the flags is set.
func (o *filterFlags) given() bool {
	return slices.ContainsFunc(filterNames, o.flags.Changed)
}

// filter returns the filter without the IDs.
func (o *filterFlags) filter() (client.Filter, error) {
	if err := empty(o.flags, filterNames...); err != nil {
		return client.Filter{}, err
	}
	f := client.Filter{SenderID: o.senderID, DedupID: o.dedupID, Reason: o.reason, Error: o.error, DiedIn: o.diedIn, Group: o.group, Tenant: o.tenant, OlderThan: o.older, YoungerThan: o.younger}
	f.Header, f.HeaderValue, _ = strings.Cut(o.header, "=")
	switch {
	case o.header != "" && f.Header == "":
		return f, usagef("--header: %q is neither name nor name=value", o.header)
	case o.reason != "" && !slices.Contains(deathWords, o.reason):
		return f, usagef("--reason: %q is none of %s", o.reason, strings.Join(deathWords, ", "))
	}
	if err := o.check(); err != nil {
		return f, err
	}
	for _, word := range o.states {
		i := slices.IndexFunc(stateWords, func(s client.MessageState) bool { return s.String() == word })
		if i < 0 {
			return f, usagef("--state: %q is none of %s", word, strings.Join(stateNames(), ", "))
		}
		f.States = append(f.States, stateWords[i])
	}
	return f, nil
}

// check checks the values of flags that exclude each other.
func (o *filterFlags) check() error {
	if err := mistakes(atLeast("older-than", o.older, 0), atLeast("younger-than", o.younger, 0),
		text("sender-id", o.senderID), text("dedup-id", o.dedupID), text("group", o.group), text("tenant", o.tenant), name(o.flags, "died-in")); err != nil {
		return err
	}
	if o.younger > 0 && o.older > o.younger {
		return usagef("--older-than: %v is above --younger-than, %v: no message is both", o.older, o.younger)
	}
	return nil
}
