package server

import (
	"bytes"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/server/config"
)

// With any limit, the connections leave enough files for the log, snapshots and links,
// and clients get most of the rest.
func TestOpenFiles(t *testing.T) {
	c := config.Default()
	for limit, clients := range map[int]int{0: 10_000, 128: 3, 256: 85, 1024: 455, 4096: 2_420, 20_000: 10_000, 1 << 20: 10_000} {
		f := divideFiles(limit, c)
		require.Equal(t, clients, f.clients, limit)
		if limit > 0 {
			open := f.clients + f.spare + f.pending + f.nodes + f.streams + f.http + f.removed
			require.LessOrEqual(t, open+filesReserved+store.OpenSegmentsMax, limit)
		}
	}
	require.Equal(t, 1, divideFiles(10, c).clients)
	c.SnapshotBytes = 1 << 62 // a long log needs no more open files
	require.Equal(t, 10_000, divideFiles(1<<20, c).clients)
}

func TestTheAPIHasItsOwnShareOfFiles(t *testing.T) {
	c := config.Default()
	c.API = "127.0.0.1:7703"
	for limit, want := range map[int][2]int{0: {10_000, 10_000}, 1024: {228, 227}, 1 << 20: {10_000, 10_000}} {
		f := divideFiles(limit, c)
		require.Equal(t, want, [2]int{f.clients, f.api}, limit)
	}
}

func TestAMQPHasItsOwnShareOfFiles(t *testing.T) {
	c := config.Default()
	c.API, c.AMQP = "127.0.0.1:7703", "127.0.0.1:5672"
	for limit, want := range map[int][3]int{1024: {153, 151, 151}, 1 << 20: {10_000, 10_000, 10_000 + spareMax}} {
		f := divideFiles(limit, c)
		require.Equal(t, want, [3]int{f.clients, f.api, f.amqp}, limit)
	}
}

func TestLoweredConnectionsAreLogged(t *testing.T) {
	var out bytes.Buffer
	log := slog.New(slog.NewTextHandler(&out, nil))
	c := config.Default()
	divideFiles(1<<20, c).log(c, log)
	require.Empty(t, out.String())
	divideFiles(8192, c).log(c, log)
	require.Contains(t, out.String(), "level=INFO")
	divideFiles(256, c).log(c, log)
	require.Contains(t, out.String(), "level=WARN")
	require.Contains(t, out.String(), "connections=85 asked_for=10000 open_files=256")
}

func TestReplicasShareFilesOnlyIfTheyAreScarce(t *testing.T) {
	c := config.Default()
	require.Equal(t, 1, divideFiles(0, c).sharing(64))
	require.Equal(t, 1, divideFiles(1<<20, c).sharing(64))
	require.Equal(t, 1, divideFiles(1024, c).sharing(1))
	require.Equal(t, 8, divideFiles(1024, c).sharing(8))
}
