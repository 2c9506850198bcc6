package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

func (d *driver) publishSizes(queue string, sizes ...int) Result {
	var records []byte
	for _, size := range sizes {
		records = append(records, testRecords(1, size)...)
	}
	return d.do(&command.Publish{OpHeader: d.as(""), Queue: queue, Count: uint32(len(sizes)), Records: records}).Results[0]
}

func (d *driver) commitSizes(queue string, sizes ...int) Result {
	c := &command.Commit{OpHeader: d.as("")}
	for _, size := range sizes {
		c.Publishes = append(c.Publishes, command.CommitPublish{Queue: queue, Count: 1, Records: testRecords(1, size)})
	}
	return d.do(c).Results[0]
}

func TestMessagesOfACommitCountAsOneLargeMessageFromVersion11(t *testing.T) {
	d := &driver{t: t, s: newState(0)}
	d.ok(&command.SetVersion{Version: 10})
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	require.Equal(t, "more than 1 MiB of messages", d.commitSizes("q", 400_000, 400_000, 400_000).Detail)

	d.ok(&command.SetVersion{Version: command.VersionLargeCommits})
	require.Equal(t, api.CodeOK, d.commitSizes("q", 400_000, 400_000, 400_000).Code)
	require.Equal(t, api.CodeOK, d.commitSizes("q", api.MaxMessageBytesV4-1, 1).Code)
	require.Equal(t, "more than 16 MiB of messages", d.commitSizes("q", api.MaxMessageBytesV4-1, 2).Detail)
	require.Equal(t, api.CodeTooLarge, d.publishSizes("q", 600<<10, 600<<10).Code, "a client sends such a batch in parts")
	require.EqualValues(t, 5, d.queue("q").Ready)
}

func TestLargeMessageNeedsVersion4AndAnOperationOfItsOwn(t *testing.T) {
	require.Equal(t, []int{api.MaxMessageBytes, api.MaxMessageBytesV4}, []int{record.SmallMax, record.MessageMax})
	d := &driver{t: t, s: newState(0)}
	d.ok(&command.SetVersion{Version: command.VersionTakes})
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	for _, size := range []int{api.MaxMessageBytes + 1, api.MaxMessageBytesV4} {
		r := d.publishSizes("q", size)
		require.Equal(t, api.CodeTooLarge, r.Code)
		require.Contains(t, r.Detail, " bytes of headers and body, at most 1048576", "the text of the releases is in the digest")
	}

	d.ok(&command.SetVersion{Version: command.VersionLarge})
	require.Equal(t, api.CodeOK, d.publishSizes("q", api.MaxMessageBytesV4).Code)
	require.Equal(t, api.CodeOK, d.publishSizes("q", 2<<20, 0).Code)
	require.Equal(t, api.CodeTooLarge, d.publishSizes("q", 2<<20, 1).Code)
	require.Equal(t, api.CodeTooLarge, d.publishSizes("q", 600<<10, 600<<10).Code)

	require.Len(t, d.ok(&command.Consume{OpHeader: d.as(""), Queue: "q", Consumer: 1}).Effects, 1)
	require.Equal(t, d.s.Hash(), copyOf(t, d.s).Hash(), "a snapshot has leased and ready large messages")
}

func TestMemoryShardRefusesLargeMessages(t *testing.T) {
	d := newShardDriver(t, groupMemory)
	d.takeLayout(owning(t, 1, assigned("m.>", groupMemory)))
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "m.q", Durability: api.DurabilityMemory})
	require.Equal(t, api.CodeOK, d.publishSizes("m.q", api.MaxMessageBytes).Code)
	require.Equal(t, api.CodeTooLarge, d.publishSizes("m.q", api.MaxMessageBytes+1).Code)
	require.True(t, d.s.version.AllowsLargeCommits())
	require.Equal(t, api.CodeOK, d.commitSizes("m.q", api.MaxMessageBytes-1, 1).Code)
	require.Equal(t, api.CodeTooLarge, d.commitSizes("m.q", api.MaxMessageBytes, 1).Code)
}
