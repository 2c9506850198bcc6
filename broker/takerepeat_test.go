package broker

import (
	"context"
	"math/rand/v2"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

func handlesOf(taken []client.Taken) (all []client.Handle) {
	for _, m := range taken {
		all = append(all, m.Handle)
	}
	return all
}

func TestTakeIsRepeatedAtAnotherNodeAfterAChangeOfLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{}, "a", "b")
		o := client.TakeOptions{Max: 10, Lease: time.Minute, AttemptID: "x"}
		first := s.take(s.near, o, "a", "b")
		require.NoError(t, s.near.Close())
		old, _ := s.g.Leader()
		info := s.g.elect("a", old.Term+1)
		s.a.LeaderChanged(0, info, true)
		s.b.LeaderChanged(0, info, false)

		for _, o.Wait = range []time.Duration{0, 20 * time.Second} { // the second repeat is after the first lease
			time.Sleep(40 * time.Second)
			began := time.Now()
			again := s.take(s.far, o, "a", "b")
			require.Less(t, time.Since(began), time.Second)
			require.Equal(t, handlesOf(first), handlesOf(again))
			require.Equal(t, 1, again[0].Attempt)
		}
		require.NoError(t, s.settle(s.far, first[0].Handle.Ack()))
		s.take(s.far, o)
	})
}

func TestRepeatedTakesGetTheSameHandlesInFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{})
		s.publish(200)
		r := rand.New(rand.NewPCG(1, 1))
		for i := range 100 {
			o := client.TakeOptions{Max: 2, Lease: time.Hour, AttemptID: strconv.Itoa(i)}
			got := make(chan []client.Handle)
			for _, c := range []*client.Conn{s.near, s.far, s.far} {
				go func() {
					taken, _ := c.Take(t.Context(), "q", o)
					got <- handlesOf(taken)
				}()
			}
			time.Sleep(time.Duration(r.Int64N(int64(2 * commitTime))))
			s.disturb(r)
			a, b, c := <-got, <-got, <-got
			require.Len(t, a, 2)
			require.Equal(t, a, b)
			require.Equal(t, a, c)
		}
	})
}

func TestAbandonedTakeGivesBackOnlyWhatNoRepeatHasGot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{}, "a")
		o := client.TakeOptions{Lease: time.Hour, AttemptID: "x", NoWatch: true}
		abandon := func() {
			synctest.Wait() // the next entry now takes the whole commitTime
			ctx, cancel := context.WithTimeout(t.Context(), commitTime/4)
			defer cancel()
			_, err := s.near.Take(ctx, "q", o)
			require.ErrorIs(t, err, client.ErrUnknownOutcome)
		}
		abandon()
		time.Sleep(time.Second)
		require.EqualValues(t, 1, s.queue().Ready)

		abandon()
		m := s.take(s.near, o, "a")[0]
		require.Equal(t, 2, m.Attempt)
		time.Sleep(time.Second)
		require.ErrorIs(t, s.settle(s.far, m.Handle.Return()), client.ErrLeaseLost, "as a door gives it back")
		require.NoError(t, s.settle(s.far, m.Handle.Ack()))
	})
}

func TestWaitingRepeatFindsATakeThatWaitedBeforeIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{})
		p := s.poll(2, client.TakeOptions{Wait: 20 * time.Second, Lease: time.Hour, AttemptID: "x"}, s.near, s.far)
		s.publish(1)
		sent := time.Now()
		p.Wait()
		require.EqualValues(t, 2, p.messages.Load())
		require.Less(t, time.Since(sent), 2*time.Second, "it must not wait to its end")
	})
}

func TestATakeWakesOnlyThePollsWithItsAttemptID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{})
		o := client.TakeOptions{Wait: 20 * time.Second, Lease: time.Hour, AttemptID: "x"}
		repeats := s.poll(3, o, s.far)
		o.AttemptID = "y"
		others := s.poll(2, o, s.near, s.far)
		time.Sleep(5 * time.Second)
		s.publish(1)
		sent := time.Now()
		repeats.Wait()
		require.EqualValues(t, 3, repeats.messages.Load())
		require.Less(t, time.Since(sent), 2*time.Second)
		entries, _ := s.g.counted()
		others.Wait()
		after, _ := s.g.counted()
		require.Equal(t, []int{0, entries}, []int{int(others.messages.Load()), after})
	})
}

func TestADoorThatStopsEndsItsWaitsButFinishesItsTakes(t *testing.T) {
	for name, o := range map[string]client.TakeOptions{
		"with an attempt ID": {Wait: time.Minute, AttemptID: "x"},
		"collecting":         {Wait: time.Minute, Max: 2, Collect: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, stop := newTakeStage(t, client.QueueSettings{}, "a"), make(chan struct{})
				began := time.Now()
				time.AfterFunc(commitTime/2, func() { close(stop) }) // the take is on its way
				taken, err := s.far.Internal().TakeUntil(t.Context(), stop, "q", o)
				require.NoError(t, err)
				require.Len(t, taken, 1)
				taken, err = s.far.Internal().TakeUntil(t.Context(), stop, "q", client.TakeOptions{Wait: time.Minute, AttemptID: "y"})
				require.NoError(t, err)
				require.Empty(t, taken)
				require.Less(t, time.Since(began), time.Second)
			})
		})
	}
}

func TestIdlePollsWithAnAttemptIDWriteNoEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{})
		began := time.Now()
		entries, ticks := s.g.counted()
		p := s.poll(10_000, client.TakeOptions{Wait: 3 * time.Second, AttemptID: "x"}, s.near, s.far)
		s.take(s.far, client.TakeOptions{AttemptID: "y"})
		p.Wait()
		require.Equal(t, 3*time.Second, time.Since(began))
		entriesAfter, ticksAfter := s.g.counted()
		require.Equal(t, []int{entries, ticks}, []int{entriesAfter, ticksAfter})
	})
}

func TestWatchFindsNoAttemptIDOfAnotherUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRightsScene(t, userWith("consume:q"))
		s.root.ok(transport.OpTake, transport.Take{OpHeader: s.root.header(), Queue: "q", Consumer: 9, MaxMessages: 100, QueueLease: true, AttemptID: "x"})
		m := transport.Watch{Queue: "q", Want: 1, AttemptID: "x", User: "root"}
		ask := func(c *testClient) sentWatch { return sentWatch{c, c.send(transport.OpWatch, m)} }
		require.EqualValues(t, 1, ask(s.root).reply().Messages)
		require.Zero(t, ask(s.user).reply().Messages)
		m.WaitMs = 1
		require.Equal(t, api.CodeInvalid, ask(s.root).refusal())
	})
}
