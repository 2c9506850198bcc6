package release

import (
	"archive/zip"
	"bytes"
	"debug/buildinfo"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// released returns the path of the only file of the release whose name ends with a suffix.
func released(t *testing.T, suffix string) string {
	folder := os.Getenv("FERRY_RELEASE")
	require.NotEmpty(t, folder, "FERRY_RELEASE is not set: run make test-release")
	paths, err := filepath.Glob(filepath.Join(folder, "*"+suffix))
	require.NoError(t, err)
	require.Len(t, paths, 1, suffix)
	return paths[0]
}

// run returns the output of a program, which must succeed.
func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
	require.NoError(t, err, "%s %q:\n%s", program, args, out)
	return string(out)
}

func TestEveryFileHasItsChecksum(t *testing.T) {
	folder := filepath.Dir(released(t, "SHA256SUMS"))
	checked := run(t, "env", "-C", folder, "LC_ALL=C", "sha256sum", "--check", "--strict", "SHA256SUMS")
	files, err := filepath.Glob(filepath.Join(folder, "ferrymq_*"))
	require.NoError(t, err)
	require.Len(t, files, 8, "six archives and two packages")
	for _, file := range files {
		require.Contains(t, checked, filepath.Base(file)+": OK")
	}
}

func TestEachArchiveHasTheProgramOfItsPlatform(t *testing.T) {
	for _, system := range []string{"linux", "darwin", "windows"} {
		for _, architecture := range []string{"amd64", "arm64"} {
			t.Run(system+"/"+architecture, func(t *testing.T) {
				suffix, program := ".tar.gz", "ferry"
				if system == "windows" {
					suffix, program = ".zip", "ferry.exe"
				}
				path := released(t, "_"+system+"_"+architecture+suffix)
				files, err := fs.Sub(unpack(t, path), strings.TrimSuffix(filepath.Base(path), suffix))
				require.NoError(t, err)
				read := func(name string) []byte {
					content, err := fs.ReadFile(files, name)
					require.NoError(t, err)
					return content
				}

				info, err := buildinfo.Read(bytes.NewReader(read(program)))
				require.NoError(t, err)
				for _, setting := range []string{"GOOS=" + system, "GOARCH=" + architecture, "CGO_ENABLED=0"} {
					require.Contains(t, info.String(), setting)
				}
				notices := string(read("THIRD-PARTY.txt"))
				require.NotEmpty(t, info.Deps)
				for _, module := range info.Deps {
					require.True(t, strings.Contains(notices, module.Path+"@"+module.Version), "no licence of %s", module.Path)
				}
				for _, name := range []string{"README.md", "docs/operating/ferry.service", "completions/ferry.bash"} {
					require.NotEmpty(t, read(name))
				}
			})
		}
	}
}

func unpack(t *testing.T, path string) fs.FS {
	if strings.HasSuffix(path, ".zip") {
		archive, err := zip.OpenReader(path)
		require.NoError(t, err)
		t.Cleanup(func() { archive.Close() })
		return archive
	}
	folder := t.TempDir()
	run(t, "tar", "-xzf", path, "-C", folder)
	return os.DirFS(folder)
}
