package diskspace

import (
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestBlocksCountInTheirFragmentSize(t *testing.T) {
	require.EqualValues(t, 4096, blockSize(&unix.Statfs_t{Bsize: 1 << 20, Frsize: 4096}), "virtiofs")
	require.EqualValues(t, 4096, blockSize(&unix.Statfs_t{Bsize: 4096}))
}
