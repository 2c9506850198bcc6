package cli

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/pflag"
)

var variableOfFlag = regexp.MustCompile(`\((FERRY_\w+)\)$`)

// describeCommands returns a line for each command and each flag, with all that a script can rely
// on. testdata/released/record-commands.sh also runs it on the source code of a release.
func describeCommands() (all []string) {
	for _, c := range withSubcommands(commandTree()) {
		all = append(all, strings.Join(append([]string{c.CommandPath()}, strings.Fields(c.Use)[1:]...), " "))
		c.Flags().VisitAll(func(f *pflag.Flag) {
			byDefault := f.DefValue
			if byDefault == "0" && f.Value.String() == "0s" {
				byDefault = "0s" // the same duration
			}
			kind := strings.TrimPrefix(f.Value.Type(), "*api.Durability") // the pflag of the releases gave a TextVar no type
			line := fmt.Sprintf("%s --%s %s default=%q", c.CommandPath(), f.Name, kind, byDefault)
			if f.Shorthand != "" {
				line += " short=-" + f.Shorthand
			}
			if f.NoOptDefVal != "" {
				line += " alone=" + f.NoOptDefVal
			}
			if m := variableOfFlag.FindStringSubmatch(f.Usage); m != nil {
				line += " variable=" + m[1]
			}
			if f.Name != "help" {
				all = append(all, line)
			}
		})
	}
	return all
}
