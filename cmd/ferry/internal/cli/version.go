package cli

import (
	"fmt"
	"io"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"
)

// Version is set by the linker.
var Version = "dev"

func (a *app) version() *cobra.Command {
	var modules bool
	c := &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		RunE: func(*cobra.Command, []string) error {
			if info, ok := debug.ReadBuildInfo(); ok && modules {
				return printModules(a.Out, info.Deps)
			}
			return printVersion(a.Out)
		},
	}
	c.Flags().BoolVar(&modules, "modules", false, "list the modules in this program, with their licences and source code")
	return c
}

// addVersionFlag makes `ferry --version` print what `ferry version` prints.
func addVersionFlag(root *cobra.Command) {
	wanted := root.Flags().Bool("version", false, "print the version")
	root.RunE = func(cmd *cobra.Command, _ []string) error {
		if *wanted {
			return printVersion(cmd.OutOrStdout())
		}
		return cmd.Help()
	}
}

func printVersion(w io.Writer) error {
	revision := ""
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" && len(s.Value) >= 12 {
				revision = " (" + s.Value[:12] + ")"
			}
		}
	}
	_, err := fmt.Fprintf(w, "ferry %s%s %s %s/%s\n", buildVersion(), revision, runtime.Version(), runtime.GOOS, runtime.GOARCH)
	return err
}

// buildVersion returns the version that the linker set, or else the one of the module, which
// `go install` records.
func buildVersion() string {
	info, ok := debug.ReadBuildInfo()
	if !ok || Version != "dev" || info.Main.Version == "" || info.Main.Version == "(devel)" {
		return Version
	}
	return info.Main.Version
}
