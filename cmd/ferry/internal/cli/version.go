package cli

import (
	"fmt"
	"io"
	"regexp"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"
)

// Version is the version of FerryMQ. Between releases it is that of the next one, with "-dev". The
// Makefile reads this line, and has the linker replace the value if it is given another VERSION.
var Version = "0.11.0-dev"

// Commit is set by the linker, because Go records no commit in a Docker build or with -buildvcs=false.
var Commit string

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
	version := Version
	if commit := buildCommit(); commit != "" {
		version += " (" + commit + ")"
	}
	_, err := fmt.Fprintf(w, "ferry %s %s %s/%s\n", version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
	return err
}

// buildVersion returns the version and the commit as one word, for status, metrics and logs.
func buildVersion() string {
	if commit := buildCommit(); commit != "" {
		return Version + "+" + commit
	}
	return Version
}

// buildCommit returns the commit that this program was built from, or "" if it is unknown.
func buildCommit() string {
	if info, ok := debug.ReadBuildInfo(); ok && Commit == "" {
		return recordedCommit(info)
	}
	return Commit
}

// recordedCommit returns the commit that Go recorded: in the settings for a build in a clone, and in
// the module's pseudo-version for `go install PACKAGE@COMMIT`.
func recordedCommit(info *debug.BuildInfo) string {
	var commit, dirty string
	if m := regexp.MustCompile(`\d{14}-([0-9a-f]{12})`).FindStringSubmatch(info.Main.Version); m != nil {
		commit = m[1]
	}
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision":
			commit = s.Value
		case s.Key == "vcs.modified" && s.Value == "true" && commit != "":
			dirty = "-dirty"
		}
	}
	return fmt.Sprintf("%.12s%s", commit, dirty)
}
