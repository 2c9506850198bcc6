package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// newTicking returns a stage whose queue q has these messages, and the schedule "tick" for every 10 s.
func newTicking(t *testing.T, settings client.QueueSettings, bodies ...string) *takeStage {
	s := newTakeStage(t, settings, bodies...)
	_, err := s.far.Schedules().Create(t.Context(), client.Schedule{Target: "q", Name: "tick", Every: 10 * time.Second, Message: client.Message{Body: []byte("tick")}})
	require.NoError(t, err)
	return s
}

func (s *takeStage) ticking() client.ScheduleInfo {
	s.t.Helper()
	info, err := s.far.Schedules().Get(s.t.Context(), "q", "tick")
	require.NoError(s.t, err)
	return info
}

func TestAFullQueueGetsOneMessageForAllTimesThatItRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTicking(t, client.QueueSettings{MaxMessages: 1}, "first")
		before, _ := s.g.counted()
		time.Sleep(100*time.Second + time.Second/2)
		entries, _ := s.g.counted()
		require.Less(t, entries-before, 25, "the attempts must not flood the log")
		require.Contains(t, s.ticking().Refused, "full")
		e, err := s.far.Explain(t.Context(), "q")
		require.NoError(t, err)
		last := e.Reasons[len(e.Reasons)-1]
		require.Equal(t, []string{api.ExplainScheduleRefused, "tick"}, []string{last.Kind, last.Name})
		require.Positive(t, countOf(t, s.a.metrics.scheduled.Refused))

		require.NoError(t, s.settle(s.near, s.take(s.near, client.TakeOptions{}, "first")[0].Handle.Ack()))
		time.Sleep(8 * time.Second)
		m := s.take(s.near, client.TakeOptions{}, "tick")[0]
		require.Equal(t, "9", m.Header.Get(client.HeaderScheduleMissed))
		require.Empty(t, s.ticking().Refused)
		require.Equal(t, []int{1, 9}, []int{countOf(t, s.a.metrics.scheduled.Sent), countOf(t, s.a.metrics.scheduled.Missed)})
	})
}

func TestAnAlarmHoldsBackTheMessagesOfSchedules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTicking(t, client.QueueSettings{})
		s.diskFull.Store(true)
		time.Sleep(31 * time.Second)
		require.Zero(t, s.queue().Published)
		require.Contains(t, s.ticking().Refused, "disk is nearly full")
		s.diskFull.Store(false)
		time.Sleep(5 * time.Second)
		info := s.ticking()
		require.Equal(t, []uint64{1, 2}, []uint64{info.Sent, info.Missed})
	})
}

func TestASearchForFailingSchedulesReadsNoOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTicking(t, client.QueueSettings{MaxMessages: 1})
		for _, x := range []client.Schedule{{Name: "daily", Every: 24 * time.Hour}, {Name: "paused", Every: time.Second, Paused: true}} {
			x.Target = "q"
			_, err := s.far.Schedules().Create(t.Context(), x)
			require.NoError(t, err)
		}
		expect := func(want ...string) {
			t.Helper()
			for _, f := range []client.ScheduleFilter{{Failing: true}, {Failing: true, Target: "q"}, {Failing: true, Name: "tick"}} {
				var got []string
				for info, err := range s.far.Schedules().List(t.Context(), f) {
					require.NoError(t, err)
					got = append(got, info.Name)
				}
				require.Equal(t, want, got, "%+v", f)
			}
			var read transport.ScheduleList
			reply, err := s.a.queries.query(t.Context(), new(s.a.queries.route(transport.Query{Kind: transport.QuerySchedulesLate})))
			require.NoError(t, err)
			require.NoError(t, read.Decode(reply.Body))
			require.Len(t, read.Schedules, len(want))
		}
		time.Sleep(time.Second)
		expect()
		s.diskFull.Store(true) // only the leader knows this reason
		time.Sleep(11 * time.Second)
		expect("tick")
		s.diskFull.Store(false)
		time.Sleep(5 * time.Second)
		expect()
		time.Sleep(5 * time.Second) // the queue is full
		expect("tick")
	})
}

func TestARefusedScheduleIsTriedAgainAfterTheClockIsCorrected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTicking(t, client.QueueSettings{MaxMessages: 1}, "first")
		const settle = 10 * time.Second // until schedules follow a step of the clock
		s.g.ahead.Store((10_000 * time.Hour).Milliseconds())
		time.Sleep(settle + 3*time.Second)
		require.NotEmpty(t, s.ticking().Refused)
		s.g.ahead.Store(0)
		require.NoError(t, s.settle(s.near, s.take(s.near, client.TakeOptions{}, "first")[0].Handle.Ack()))
		time.Sleep(settle + 8*time.Second)
		info := s.ticking()
		require.Equal(t, []uint64{1, 1}, []uint64{info.Sent, info.Missed}, "one message stands for the times at 10 and 20 s")
	})
}
