package dispatch

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/budget"
)

const pacedLimit = 128 << 20

func TestOnlyAHeldQueueThatGrowsByFailuresIsPaced(t *testing.T) {
	for name, c := range map[string]struct {
		used       int64
		percent    int
		kept       uint64 // bytes that a failure adds
		published  uint64 // bytes that producers add for each attempt
		batch      uint64 // of acks
		wantMillis uint32
	}{
		"all fail":                     {used: pacedLimit, percent: 100, kept: 350, wantMillis: 100},
		"90 % fail":                    {used: pacedLimit, percent: 90, kept: 350, wantMillis: 100},
		"20 % fail, with less room":    {used: pacedLimit + 4<<20, percent: 20, kept: 350, wantMillis: 1000},
		"all fail during the alarm":    {used: 2 * pacedLimit, percent: 100, kept: 350, wantMillis: 10_000},
		"all fail, with room":          {used: pacedLimit / 2, percent: 100, kept: 350},
		"5 % fail":                     {used: pacedLimit, percent: 5, kept: 350},
		"5 % fail, with batched acks":  {used: pacedLimit, percent: 5, kept: 350, batch: 2000},
		"rejects are deleted, or loop": {used: pacedLimit, percent: 100, published: 24},
	} {
		t.Run(name, func(t *testing.T) {
			p, random := pacer{queues: map[uint64]*failing{}}, rand.New(rand.NewPCG(1, 2))
			f := fsm.Failures{Memory: uint64(c.used / 2), Leased: c.batch} // old letters
			f.Backlog.Memory = uint64(c.used)
			var got uint32
			var done uint64
			for i := int64(0); i < 500_000 && got == 0; i++ {
				f.Backlog.Memory += c.published - 12
				if random.IntN(100) >= c.percent {
					if done++; done >= c.batch {
						f.Acked, done = f.Acked+done, 0
					}
					continue
				}
				f.Failed, f.Memory, f.Backlog.Memory = f.Failed+1, f.Memory+c.kept, f.Backlog.Memory+c.kept
				got = p.look(1, &f, budget.MemoryRoom(pacedLimit, c.used+1<<10), amounts{}, i*int64(time.Millisecond))
			}
			require.Equal(t, c.wantMillis, got)
			if got != 0 {
				require.Less(t, f.Backlog.Memory, uint64(c.used+1<<20))
			}
		})
	}
}

func TestANewLeaderProlongsAPacingUntilAcksOutweighTheFailures(t *testing.T) {
	p, room := pacer{queues: map[uint64]*failing{}}, budget.MemoryRoom(pacedLimit, pacedLimit+1<<20)
	f := fsm.Failures{Memory: pacedLimit, Failed: 300_000, PacedMillis: 100}
	f.Backlog.Memory = pacedLimit
	require.NotZero(t, p.look(1, &f, room, amounts{}, 0))
	require.Zero(t, p.look(1, &f, room, amounts{}, int64(paceAgain/2)))
	require.NotZero(t, p.look(1, &f, room, amounts{}, int64(paceAgain)))
	f.Failed, f.Acked = f.Failed+10, 190
	require.Zero(t, p.look(1, &f, room, amounts{}, int64(2*paceAgain)))
}

func TestPacingOutlastsADipOfTheHeap(t *testing.T) {
	p, room := pacer{queues: map[uint64]*failing{}}, budget.MemoryRoom(pacedLimit, pacedLimit*7/8)
	f := fsm.Failures{Memory: pacedLimit / 12, Remaining: 100_000, PacedMillis: 100}
	f.Backlog.Memory = f.Memory
	require.NotZero(t, p.look(1, &f, room, amounts{room.Free, room.Free}, 0))
	room = budget.MemoryRoom(pacedLimit, pacedLimit/2)
	require.Zero(t, p.look(1, &f, room, amounts{room.Free, room.Free}, int64(paceAgain)), "a neighbour has drained")
}

func TestQueuesArePacedOnlyIfTheirRemainingFailuresDoNotFit(t *testing.T) {
	for queues, want := range map[int]bool{1: false, 3: false, 12: true} {
		p, room := pacer{queues: map[uint64]*failing{}}, budget.MemoryRoom(pacedLimit, pacedLimit+6<<20)
		spare, paced := int64(10<<20), false
		for f := (fsm.Failures{Remaining: 5000}); f.Remaining > 0 && !paced; f.Remaining-- {
			f.Failed, f.Memory, f.Backlog.Memory = f.Failed+1, f.Memory+350, f.Backlog.Memory+350
			for id := range queues {
				spare -= 350
				paced = paced || p.look(uint64(id), &f, room, amounts{spare, spare}, 0) != 0
			}
		}
		require.Equal(t, want, paced, "%d queues", queues)
		require.Greater(t, spare, room.Reserve/2)
	}
}
