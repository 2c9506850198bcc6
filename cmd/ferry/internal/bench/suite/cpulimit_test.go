package suite

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestControlGroupIsFoundInBothVersions(t *testing.T) {
	for text, want := range map[string]string{
		"4:memory:/m\n3:cpuset:/s\n2:cpu,cpuacct:/a/b\n0::/u\n": "/sys/fs/cgroup/cpu/a/b",
		"0::/user.slice/a:b\n": "/sys/fs/cgroup/user.slice/a:b",
		"nonsense":             "/sys/fs/cgroup",
	} {
		require.Equal(t, want, cpuGroupOf(text))
	}
}

func TestScaleFailsWhereItCannotLimitTheNodes(t *testing.T) {
	dir := t.TempDir()
	_, err := Scale(t.Context(), Options{}, ScaleOptions{Cores: 0.1, Cgroup: dir})
	require.ErrorContains(t, err, "cannot limit the CPU time")
	require.ErrorContains(t, err, "--cgroup")
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
}
