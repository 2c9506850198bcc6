package cli

import (
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/view"
)

// settings are the flags of the settings of a queue, subscription or topic.
type settings struct{ flags *pflag.FlagSet }

// The kinds of things that have settings.
func ofQueues(*view.Setting) bool          { return true }
func ofSubscriptions(s *view.Setting) bool { return s.Subscriptions }
func ofTopics(s *view.Setting) bool        { return s.Topics }

// addSettings adds a flag for each setting that has accepts.
func addSettings(c *cobra.Command, has func(*view.Setting) bool) *settings {
	f := c.Flags()
	for _, s := range view.AllSettings {
		if !has(s) {
			continue
		}
		byDefault := s.Get(client.QueueSettings{})
		if s.OwnForm {
			byDefault = s.Default
		}
		switch v := byDefault.(type) {
		case uint64:
			f.Uint64(s.Flag, v, s.Help)
		case int:
			f.Int(s.Flag, v, s.Help)
		case bool:
			f.Bool(s.Flag, v, s.Help)
		case time.Duration:
			f.Duration(s.Flag, v, s.Help)
		case string:
			f.String(s.Flag, v, s.Help)
		}
		if s.Words != nil {
			words(c, s.Flag, s.Words)
		}
	}
	return &settings{flags: f}
}

var parseDurability = view.OneOf[client.Durability](view.DurabilityWords)

// change returns the settings whose flags are given. The error has every wrong value.
func (s *settings) change() (view.Change, error) {
	c := view.Change{Values: map[*view.Setting]any{}, Flags: true}
	var wrong []error
	for _, one := range view.AllSettings {
		if !s.flags.Changed(one.Flag) {
			continue
		}
		v, err := one.Parse(s.flags.Lookup(one.Flag).Value.String())
		if err != nil {
			wrong = append(wrong, usagef("--%s: %w", one.Flag, err))
		}
		c.Values[one] = v
	}
	return c, mistakes(wrong...)
}

// apply changes the settings whose flags are given.
func (s *settings) apply(q client.QueueSettings) (client.QueueSettings, error) {
	c, err := s.change()
	if err != nil {
		return q, err
	}
	q, err = c.Apply(q)
	return q, mistakes(err)
}

func parseSize(text string) (uint64, error) {
	n, err := bytesize.Parse(text)
	return uint64(n), err
}
