package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
)

// settingFlags are the flags of the settings of a queue, subscription or topic.
type settingFlags struct {
	flags *pflag.FlagSet
	rows  []*settings.Setting
}

// addSettings adds a flag for each setting.
func addSettings(c *cobra.Command, rows []*settings.Setting) *settingFlags {
	f := c.Flags()
	for _, s := range rows {
		byDefault := s.DefaultValue()
		if s.None != "" || s.Kind == settingtable.Size {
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
		default:
			f.String(s.Flag, s.Default, s.Help)
		}
		if s == settings.DispatchRate {
			flag := f.Lookup(s.Flag)
			flag.Value = &rateValue{Value: flag.Value}
			flag.Usage = strings.Replace(s.Help, "rate", "`rate`", 1) // the help shows this word as the type
		}
		if s.Words != nil {
			words(c, s.Flag, s.Words)
		}
	}
	return &settingFlags{f, rows}
}

// rateValue is a flag of the type int that also takes a text, such as 12/m. The setting checks the text.
type rateValue struct {
	pflag.Value
	text *string
}

func (v *rateValue) Set(text string) error {
	v.text = nil
	if v.Value.Set(text) != nil {
		v.text = &text
	}
	return nil
}

func (v *rateValue) String() string {
	if v.text != nil {
		return *v.text
	}
	return v.Value.String()
}

// usageByPurpose prints the usage of a command, with the flags of settings in their groups.
func usageByPurpose(c *cobra.Command) error {
	const others settingtable.Group = "Flags"
	text := "Usage:\n  " + c.UseLine() + "\n"
	if c.HasExample() {
		text += "\nExamples:\n" + c.Example + "\n"
	}
	for _, group := range append(slices.Clone(settingtable.Groups), others) {
		var part pflag.FlagSet
		for _, s := range settings.All {
			if f := c.Flag(s.Flag); f != nil && s.Group == group {
				part.AddFlag(f)
			}
		}
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if group == others && settings.ByFlag(f.Name) == nil {
				part.AddFlag(f)
			}
		})
		if part.HasAvailableFlags() {
			text += "\n" + string(group) + ":\n" + part.FlagUsages()
		}
	}
	_, err := fmt.Fprint(c.OutOrStderr(), text)
	return err
}

// change returns the settings whose flags are given. The error has every wrong value.
func (s *settingFlags) change() (settings.Change, error) {
	c := settings.Change{Values: map[*settings.Setting]any{}, Flags: true}
	var wrong []error
	for _, one := range s.rows {
		if !s.flags.Changed(one.Flag) {
			continue
		}
		if v, err := one.Parse(s.flags.Lookup(one.Flag).Value.String()); err != nil {
			wrong = append(wrong, usagef("--%s: %w", one.Flag, err))
		} else {
			c.Values[one] = v
		}
	}
	return c, mistakes(append(wrong, c.Check())...)
}

func parseSize(text string) (uint64, error) {
	n, err := bytesize.Parse(text)
	return uint64(n), err
}
