package docs

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestFunctionsOfArchitecture checks that the functions named in architecture.md exist.
func TestFunctionsOfArchitecture(t *testing.T) {
	folders := map[string]string{"client": "../client", "broker": "../broker", "dispatch": "../broker/internal/dispatch", "cluster": "../cluster", "store": "../cluster/store", "snapshot": "../cluster/internal/snapshot", "fsm": "../fsm"}
	names := map[string]map[string]bool{}
	functions := regexp.MustCompile("`(client|broker|dispatch|cluster|store|snapshot|fsm)\\.([\\w.]+)`").FindAllStringSubmatch(read(t, "internals/architecture.md"), -1)
	require.Greater(t, len(functions), 40, "functions were not found")
	for _, f := range functions {
		if names[f[1]] == nil {
			names[f[1]] = declared(t, folders[f[1]])
		}
		assert.True(t, names[f[1]][f[2]], "there is no %s.%s", f[1], f[2])
	}
}
