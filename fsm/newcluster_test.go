package fsm

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// Consumers recognize messages by their IDs, and leases by their tokens. So a new cluster must
// not use those of the old one again.
func TestNewClusterUsesNewIDsAndTokens(t *testing.T) {
	d := &driver{t: t, s: newState(1), id: sessionID("d")}
	consume := func() Effect {
		t.Helper()
		d.do(&command.Open{Session: d.id}, &command.Attach{Session: d.id, Epoch: 1, Node: "n"})
		a := d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 1})
		return a.Effects[0]
	}
	d.do(&command.Open{Session: d.id}, &command.Attach{Session: d.id, Epoch: 1, Node: "n"})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.publish("q", 2)
	before := consume()
	if err := d.s.StartNewCluster(100, 0); err != nil {
		t.Fatal(err)
	}
	if q := d.queue("q"); q.Ready != 2 || q.Consumers != 0 {
		t.Errorf("%+v", q)
	}
	after := consume()
	if after.Token != before.Token+1+newClusterGap || after.ID != before.ID || after.Attempt != 2 || after.Failures != 0 {
		t.Errorf("%+v was delivered again as %+v", before, after)
	}
	if a := d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: testRecords(1, 4)}); a.Results[0].Index <= 100+newClusterGap {
		t.Errorf("published as %+v", a.Results[0])
	}
}

func TestNewClusterRefusesNumbersOutOfRange(t *testing.T) {
	year := func(y int) int64 { return time.Date(y, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli() }
	require.Error(t, newState(1).StartNewCluster(1<<53, year(2030)))
	require.ErrorContains(t, newState(1).StartNewCluster(1, year(2110)), "check the clock")
	s := newState(1)
	require.NoError(t, s.StartNewCluster(1, year(2100)))
	require.Less(t, max(s.index, s.tokens), uint64(1<<53))
}

func TestLaterNewClusterStartsHigher(t *testing.T) {
	const now, perSecond = 1_800_000_000_000, 1_000_000
	start := func(known uint64, atMillis int64) uint64 {
		s := newState(1)
		s.index, s.tokens = known, known
		require.NoError(t, s.StartNewCluster(0, atMillis))
		require.Equal(t, s.index, s.tokens)
		require.Greater(t, s.index, known)
		return s.index
	}
	first := start(100, now)
	require.Greater(t, start(100, now+1000), first+perSecond, "the same backup again")
	require.Greater(t, start(50, now+1000), first+perSecond, "an older backup")
	second := start(first+100, now+1000)
	require.Greater(t, start(first+100, now+2000), second+perSecond, "a backup of the restored cluster, twice")
	behind := start(first, now-time.Hour.Milliseconds())
	require.Greater(t, behind, first+1<<32, "with a clock that is behind")
	require.Greater(t, start(first, now-time.Minute.Milliseconds()), behind, "again with that clock")
}

func TestAgeOfACopyEndsDelaysAndMessages(t *testing.T) {
	const made, minute = 1_800_000_000_000, 60_000
	for _, version := range []command.Version{command.VersionFirst, command.VersionCurrent} {
		for _, c := range []struct {
			age                       int64
			ready, scheduled, expired uint64
		}{
			{-30 * minute, 5001, 3, 0},
			{9 * minute, 5001, 3, 0},
			{10 * minute, 1, 3, 5000},
			{25 * minute, 4, 0, 5000},
			{31 * minute, 2, 0, 5002},
		} {
			d := newDriver(t)
			d.lease = made
			d.do(&command.SetVersion{Version: version})
			d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
			publish := func(count int, m record.Message) {
				r, err := record.Append(nil, &m)
				require.NoError(t, err)
				d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: uint32(count), Records: bytes.Repeat(wire.AppendBytes(nil, r), count)})
			}
			publish(1, record.Message{})
			for range 5 { // more than one entry can expire
				publish(1000, record.Message{TTLMillis: 10 * minute})
			}
			publish(1, record.Message{DelayMillis: 20 * minute})
			publish(1, record.Message{DelayMillis: 20 * minute, TTLMillis: 10 * minute})
			publish(1, record.Message{DeliverAtMillis: made + 20*minute, TTLMillis: 10 * minute})
			before := d.s.Clock()
			require.NoError(t, d.s.StartNewCluster(0, made+c.age))
			require.NoError(t, d.s.CountAge(made+c.age))
			q := d.queue("q")
			require.Equal(t, [3]uint64{c.ready, c.scheduled, c.expired}, [3]uint64{q.Ready, q.Scheduled, q.Expired}, "version %d, %+v", version, c)
			require.Equal(t, before.WallMillis+max(c.age, 0), d.s.Clock().WallMillis)
			require.Equal(t, before.LeaseMillis, d.s.Clock().LeaseMillis)
		}
	}
}

func TestMessagesAreGivenUpInAQueueThatHadAConsumer(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.publish("q", 2)
	id := d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 1}).Effects[0].ID
	require.NoError(t, d.s.StartNewCluster(0, 0))
	require.NoError(t, d.s.GiveUp([]body.ID{{Index: id.Index, Position: id.Position}}))
	require.EqualValues(t, 1, d.queue("q").Ready)
}
