package memory

import (
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

// Mounts of both cgroup versions, as made by systemd, by Docker with a cgroup
// namespace, and by Docker without one.
const (
	mountV2        = "29 22 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"
	mountV1        = "35 31 0:32 / /sys/fs/cgroup/memory rw,relatime shared:9 - cgroup cgroup rw,memory\n"
	mountV1CPU     = "32 31 0:29 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu\n"
	mountContainer = "712 700 0:32 /docker/abc /sys/fs/cgroup/memory ro,nosuid master:9 - cgroup memory rw,memory\n"
	noLimitV1      = "9223372036854771712\n"
)

func TestCgroupLimit(t *testing.T) {
	for name, c := range map[string]struct {
		mounts, cgroup string
		files          map[string]string // below /sys/fs/cgroup
		want           uint64            // 0: no limit
		source         string
	}{
		"no cgroups": {},
		"version 2, in a container": {
			mounts: mountV2, cgroup: "0::/\n",
			files: map[string]string{"memory.max": "209715200\n", "memory.high": "max\n"},
			want:  200 << 20, source: "/sys/fs/cgroup/memory.max",
		},
		"version 2, no limit": {
			mounts: mountV2, cgroup: "0::/user.slice/a.scope\n",
			files: map[string]string{"user.slice/a.scope/memory.max": "max\n", "user.slice/memory.max": "max\n"},
		},
		"version 2, the group around it is smaller": {
			mounts: mountV2, cgroup: "0::/ferry.slice/n1.service\n",
			files: map[string]string{"ferry.slice/n1.service/memory.max": "2000000000", "ferry.slice/memory.max": "1000000000"},
			want:  1_000_000_000, source: "/sys/fs/cgroup/ferry.slice/memory.max",
		},
		"version 2, throttled before the limit": {
			mounts: mountV2, cgroup: "0::/n1.service\n",
			files: map[string]string{"n1.service/memory.max": "2000000000", "n1.service/memory.high": "1500000000"},
			want:  1_500_000_000, source: "/sys/fs/cgroup/n1.service/memory.high",
		},
		"version 1": {
			mounts: mountV1CPU + mountV1, cgroup: "9:name=systemd:/x\n4:memory:/a/b\n1:cpu:/\n0::/\n",
			files: map[string]string{"memory/memory.limit_in_bytes": noLimitV1, "memory/a/memory.limit_in_bytes": "300000000\n", "memory/a/b/memory.limit_in_bytes": "400000000\n"},
			want:  300_000_000, source: "/sys/fs/cgroup/memory/a/memory.limit_in_bytes",
		},
		"version 1, in a container that sees its own group only": {
			mounts: mountContainer, cgroup: "4:memory:/docker/abc\n0::/docker/abc\n",
			files: map[string]string{"memory/memory.limit_in_bytes": "209715200\n", "memory/memory.stat": "cache 0\nhierarchical_memory_limit 104857600\n"},
			want:  100 << 20, source: "/sys/fs/cgroup/memory/memory.stat",
		},
		"version 1, in a container whose path is another's": {
			mounts: mountContainer, cgroup: "4:memory:/docker/abcdef\n",
			files: map[string]string{"memory/memory.limit_in_bytes": "209715200\n"},
			want:  200 << 20, source: "/sys/fs/cgroup/memory/memory.limit_in_bytes",
		},
		"unreadable": {mounts: "x\n" + mountV2, cgroup: "0\n0::/\n", files: map[string]string{"memory.max": "lots\n"}},
	} {
		t.Run(name, func(t *testing.T) {
			root := fstest.MapFS{}
			if c.mounts != "" {
				root["proc/self/mountinfo"] = &fstest.MapFile{Data: []byte(c.mounts)}
				root["proc/self/cgroup"] = &fstest.MapFile{Data: []byte(c.cgroup)}
			}
			for file, text := range c.files {
				root["sys/fs/cgroup/"+file] = &fstest.MapFile{Data: []byte(text)}
			}
			limit, ok := cgroupLimit(root)
			require.Equal(t, c.want != 0, ok)
			require.Equal(t, Amount{Bytes: c.want, Source: c.source}, limit)
		})
	}
}

// TestAvailable: this machine has some memory, and the default limits of three nodes
// together fit into it.
func TestAvailable(t *testing.T) {
	all, err := Available()
	require.NoError(t, err)
	require.Greater(t, all.Bytes, uint64(64<<20))
	require.NotEmpty(t, all.Source)
	each, err := DefaultLimit(3)
	require.NoError(t, err)
	require.Positive(t, each)
	require.Less(t, 3*each, all.Bytes)
	require.Zero(t, each%mebibyte)
}
