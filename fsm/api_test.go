package fsm

import (
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/body"
)

// restoreState is Restore for tests that look into the state.
func restoreState(r io.Reader, files body.Files) (*state, error) { return concrete(Restore(r, files)) }

func concrete(s State, err error) (*state, error) {
	if err != nil {
		return nil, err
	}
	return s.(*state), nil
}

// A package that compiles the trees of the state has their functions in its archive.
func TestImportersDoNotCompileTheTrees(t *testing.T) {
	archives, err := exec.Command("go", "list", "-export", "-f", "{{.Export}} {{.ImportPath}}", ".", "../broker/...", "../cluster").Output()
	require.NoError(t, err)
	var compiling []string
	for line := range strings.Lines(string(archives)) {
		at := strings.LastIndex(line, " ")
		archive, err := os.ReadFile(line[:at])
		require.NoError(t, err)
		if strings.Contains(string(archive), "btree.(*Map[uint64,*github.com/ferrymq/ferrymq/fsm.queue])") {
			compiling = append(compiling, strings.TrimSpace(line[at:]))
		}
	}
	require.Equal(t, []string{"github.com/ferrymq/ferrymq/fsm"}, compiling, "see the comment in api.go")
}
