package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// publishLarge publishes n messages, each in an entry of its own.
func (b *queueSim) publishLarge(n, size int) {
	b.t.Helper()
	for range n {
		data, end := make([]byte, size), bodyOf(b.sent)
		copy(data[size-len(end):], end)
		r, err := record.Append(nil, &record.Message{Body: data})
		require.NoError(b.t, err)
		b.run(func(h command.OpHeader) command.Command {
			return &command.Publish{OpHeader: h, Queue: "q", Count: 1, Records: wire.AppendBytes(nil, r)}
		})
		b.sent++
	}
}

func logBytesOf(t *testing.T, h *host) (sum int) {
	index, err := h.log.FirstIndex()
	require.NoError(t, err)
	for e := new(raft.Log); h.log.GetLog(index, e) == nil; index++ {
		sum += len(e.Data)
	}
	return sum
}

func TestLargeEntriesBehindASnapshotAreLimitedInBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 2 << 20
		disks := newSmallDisks()
		b, l := newQueueSim(t, 10, func(name string, o *NodeOptions) {
			disks.tweak(name, o)
			o.Group.TrailingBytes = 5 * size / 2
		})
		defer b.close()
		late := b.others(l)[0]
		b.stop(late)
		b.publishLarge(4, size)
		b.start(late)
		b.awaitBacklog(late)
		b.publish(10)
		require.NoError(t, l.Group(0).Snapshot())
		require.Equal(t, 2, logBytesOf(t, l)/size)

		disks.alarm[l.name].Store(true)
		time.Sleep(3 * trimLook)
		require.Less(t, logBytesOf(t, l), size)
		b.stop(l)
		b.start(l)
		b.awaitBacklog(l)
	})
}

// Raft applies the log at a start in batches of 64 entries, and captures no snapshot within a batch.
func TestBodiesOfAReplayDoNotWaitForASnapshot(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	synctest.Test(t, func(t *testing.T) {
		const size, messages = 2 << 20, 8
		var snapshotBytes int64
		b, l := newQueueSim(t, 0, func(_ string, o *NodeOptions) { o.Group.SnapshotBytes, o.Group.BodyBytes = snapshotBytes, size/4 })
		defer b.close()
		b.publishLarge(messages, size)
		h := b.others(l)[0]
		b.awaitBacklog(h)
		b.stop(h)
		snapshotBytes = size
		b.start(h)
		for range 500 {
			require.Less(t, h.Group(0).fsm.unsaved.Load(), int64(3*size))
			time.Sleep(10 * time.Millisecond)
		}
		b.awaitBacklog(h)
	})
}

func TestLargestBodyIsSentWithASnapshotAndMended(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	synctest.Test(t, func(t *testing.T) {
		b, l := newQueueSim(t, 0, withOwnCuts)
		defer b.close()
		late := b.others(l)[0]
		b.stop(late)
		b.publishLarge(1, api.MaxBodyBytesV4)
		b.onlyInFiles()
		b.start(late)
		b.awaitBacklog(late)
		damagedRecord(b.snaps(late), b.fileWith(late, 0))
		require.Empty(t, b.missing(late))
		time.Sleep(2 * keepEvery)
		require.True(t, b.intact(late))
	})
}
