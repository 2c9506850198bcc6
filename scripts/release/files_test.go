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

// released returns the paths of the files of the release that match a pattern. There must be one.
func released(t *testing.T, pattern string) []string {
	folder := os.Getenv("FERRY_RELEASE")
	require.NotEmpty(t, folder, "FERRY_RELEASE is not set: run make test-release")
	paths, err := filepath.Glob(filepath.Join(folder, pattern))
	require.NoError(t, err)
	require.NotEmpty(t, paths, pattern)
	return paths
}

// run returns the output of a program, which must succeed.
func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
	require.NoError(t, err, "%s %q:\n%s", program, args, out)
	return string(out)
}

func TestEveryFileHasItsChecksum(t *testing.T) {
	checked := run(t, "env", "-C", filepath.Dir(released(t, "SHA256SUMS")[0]), "LC_ALL=C", "sha256sum", "--check", "--strict", "SHA256SUMS")
	for _, file := range released(t, "ferrymq_*") {
		require.Contains(t, checked, filepath.Base(file)+": OK")
	}
}

func TestEachArchiveHasTheProgramOfItsPlatform(t *testing.T) {
	platforms := strings.Fields(os.Getenv("FERRY_PLATFORMS"))
	require.NotEmpty(t, platforms, "FERRY_PLATFORMS is not set: run make test-release")
	for _, platform := range platforms {
		system, architecture, _ := strings.Cut(platform, "/")
		suffix, program := ".tar.gz", "ferry"
		if system == "windows" {
			suffix, program = ".zip", "ferry.exe"
		}
		for _, path := range released(t, "ferrymq_*_"+system+"_"+architecture+suffix) {
			folder := strings.TrimSuffix(filepath.Base(path), suffix)
			t.Run(folder, func(t *testing.T) {
				files := unpack(t, path)
				read := func(name string) []byte {
					content, err := fs.ReadFile(files, folder+"/"+name)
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
				for _, name := range []string{"README.md", "docs/operations/deploy/ferry.service", "completions/ferry.bash"} {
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
