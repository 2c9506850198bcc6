package docs

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestFunctionsOfArchitecture checks that the functions named in architecture.md exist.
func TestFunctionsOfArchitecture(t *testing.T) {
	directories := map[string]string{"client": "../client", "broker": "../broker", "dispatch": "../broker/internal/dispatch", "cluster": "../cluster", "store": "../cluster/store", "snapshot": "../cluster/internal/snapshot", "fsm": "../fsm"}
	names := map[string]map[string]bool{}
	functions := regexp.MustCompile("`(client|broker|dispatch|cluster|store|snapshot|fsm)\\.([\\w.]+)`").FindAllStringSubmatch(read(t, "internals/architecture.md"), -1)
	require.Greater(t, len(functions), 40, "functions were not found")
	for _, f := range functions {
		if f[2] == "go" { // a file, such as cluster.go
			continue
		}
		if names[f[1]] == nil {
			names[f[1]] = declared(t, directories[f[1]])
		}
		assert.True(t, names[f[1]][f[2]], "there is no %s.%s", f[1], f[2])
	}
}

// TestFilesOfTheClientsMap checks that the files in the map of the Go client exist.
func TestFilesOfTheClientsMap(t *testing.T) {
	_, section, _ := strings.Cut(read(t, "../client/doc.go"), "Its files:\n")
	files := regexp.MustCompile(`(\w+\.go)\b`).FindAllStringSubmatch(section, -1)
	require.Greater(t, len(files), 40, "files were not found")
	for _, file := range files {
		assert.FileExists(t, "../client/"+file[1])
	}
}

func TestArchitectureListsEveryDirectoryOfInternal(t *testing.T) {
	page := read(t, "internals/architecture.md")
	entries, err := os.ReadDir("../internal")
	require.NoError(t, err)
	for _, entry := range entries {
		if entry.IsDir() {
			assert.Contains(t, page, "](../../internal/"+entry.Name()+")")
		}
	}
}
