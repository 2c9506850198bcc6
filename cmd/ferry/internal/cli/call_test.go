package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestProgramIsCalledAsItWasStarted(t *testing.T) {
	root, err := filepath.EvalSymlinks(t.TempDir())
	require.NoError(t, err)
	program := func(name string) string {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, nil, 0o700))
		return path
	}
	installed, built := program("installed/ferry"), program("my copy/bin/ferry")
	linked, cached := program("go-build123/b001/exe/ferry"), program("cache/0a/"+strings.Repeat("0a", 32)+"-d/ferry")
	program("my copy/cmd/ferry/main.go")
	source := filepath.Join(root, "my copy")
	t.Setenv("PATH", filepath.Dir(installed))

	t.Chdir(source)
	require.Equal(t, call{words: "ferry"}, callOf("ferry"))
	require.Equal(t, call{words: "ferry"}, callOf(installed))
	require.Equal(t, call{words: "bin/ferry", dir: source}, callOf("bin/ferry"))
	require.Equal(t, call{words: "'" + built + "'"}, callOf(built))
	require.Equal(t, call{words: "go run ./cmd/ferry", dir: source}, callOf(linked))
	require.Equal(t, call{words: "go run ./cmd/ferry", dir: source}, callOf(cached))
	require.Equal(t, []string{"cd '" + source + "'", "bin/ferry queue create orders"},
		(&app{Streams: Streams{Program: "bin/ferry", Env: func(string) (string, bool) { return "", false }}}).
			firstCommands(defaultURL+",127.0.0.1:7710", "")[:2])

	t.Chdir(root)
	require.Equal(t, call{words: cached}, callOf(cached), "go run with a version has no source here")
}
