package cluster

import (
	"bytes"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestBackupLeavesOutDeletedMessagesWithoutACopyOnTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, l := newQueueSim(t, 300, withBodyFiles)
		defer b.close()
		_, err := readBackup(l.Node, 1) // writes all bodies to files
		require.NoError(t, err)
		deleted := func(message int) bool { return message%50 == 7 }
		b.amend(api.AmendDelete, deleted)

		made, err := l.Group(0).beginBackup(t.Context())
		require.NoError(t, err)
		require.NoError(t, made.Capture())
		files, _ := b.bodyFilesOf(l)
		in, size, err := made.Write(backup.Header{}, "1")
		require.NoError(t, err)
		now, _ := b.bodyFilesOf(l)
		made.Close()
		require.ElementsMatch(t, files, now)

		data, err := io.ReadAll(in)
		require.NoError(t, err)
		for n := 1; n < b.sent; n++ {
			require.Equal(t, !deleted(n), bytes.Contains(data, bodyOf(n)), "message %d", n)
		}
		f, err := backup.Open(bytes.NewReader(data), size)
		require.NoError(t, err)
		require.NoError(t, f.Verify(func(int) error { return nil }))
		s, err := f.State()
		require.NoError(t, err)
		require.NoError(t, s.Bodies().View().Each(func(uint64, uint32, []byte) error { return nil }))
	})
}

// A purge frees its messages over many entries.
func TestBackupRightAfterAPurgeHasNoneOfItsMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, l := newQueueSim(t, 100, withBodyFiles)
		defer b.close()
		for _, h := range b.hosts {
			h.Group(0).View(func(s fsm.View) {
				bounds := s.Bounds()
				bounds.Collect = 1
				s.(fsm.State).SetBounds(bounds)
			})
		}
		b.run(func(h command.OpHeader) command.Command { return &command.QueuePurge{OpHeader: h, Queue: "q"} })
		var entries sync.WaitGroup
		defer entries.Wait()
		entries.Go(func() { // as the broker does while work is left
			for range 100 {
				time.Sleep(10 * time.Millisecond)
				_, _ = l.Group(0).Propose(nil, 0)()
			}
		})
		data, err := readBackup(l.Node, 1)
		require.NoError(t, err)
		require.Less(t, len(data), len(bodyOf(0)))
	})
}
