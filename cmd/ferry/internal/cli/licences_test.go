package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// licenceTexts has words of each licence, in small letters and with single spaces.
var licenceTexts = []struct{ id, text string }{
	{"MIT", "permission is hereby granted, free of charge"},
	{"Apache-2.0", "apache license, version 2.0"},
	{"Apache-2.0", "apache license version 2.0"},
	{"MPL-2.0", "mozilla public license"},
	{"BSD-3-Clause", "neither the name of"},
	{"BSD-2-Clause", "redistributions in binary form must reproduce"},
}

var licenceFile = regexp.MustCompile(`(?i)^(un)?licen[cs]e|^copying`)

// licenceOf returns the licences in the first such file of a directory.
func licenceOf(t *testing.T, dir string) string {
	t.Helper()
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, f := range files {
		if !licenceFile.MatchString(f.Name()) {
			continue
		}
		b, err := os.ReadFile(filepath.Join(dir, f.Name()))
		require.NoError(t, err)
		text := strings.ToLower(strings.Join(strings.Fields(string(b)), " "))
		var found []string
		for _, l := range licenceTexts {
			if strings.Contains(text, l.text) && !slices.Contains(found, l.id) &&
				(l.id != "BSD-2-Clause" || !slices.Contains(found, "BSD-3-Clause")) {
				found = append(found, l.id)
			}
		}
		if len(found) > 0 {
			return strings.Join(found, " AND ")
		}
	}
	return ""
}

// TestLicencesAreThoseOfTheModules compares the list with the files of each module in ferry.
func TestLicencesAreThoseOfTheModules(t *testing.T) {
	list := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}",
		"github.com/ferrymq/ferrymq/cmd/ferry")
	list.Env = append(os.Environ(), "GOOS=linux") // only that build has all modules
	out, err := list.Output()
	require.NoError(t, err)
	found := map[string]string{}
	for line := range strings.Lines(string(out)) {
		if path, dir, ok := strings.Cut(strings.TrimSpace(line), " "); ok && found[path] == "" {
			found[path] = licenceOf(t, dir)
		}
	}
	require.Equal(t, found, licences)
}

func TestModulesNameTheirSource(t *testing.T) {
	var out strings.Builder
	require.NoError(t, printModules(&out, []*debug.Module{{Path: "github.com/HdrHistogram/hdrhistogram-go", Version: "v1.4.0"}, {Path: "x.y/z", Version: "v1.0.0"}}))
	require.Contains(t, out.String(), "MIT      https://proxy.golang.org/github.com/!hdr!histogram/hdrhistogram-go/@v/v1.4.0.zip")
	require.Contains(t, out.String(), "unknown")
}
