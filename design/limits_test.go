package design

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/api"
)

func randomNeeds(random *rand.Rand) Needs {
	n := Defaults()
	n.Rate = oneOf(random, 0.01, 1, 30, 200, 5000) * (1 + random.Float64())
	n.Peak = oneOf(random, Peak{}, Peak{n.Rate * (1 + 9*random.Float64()), oneOf(random, time.Minute, time.Hour)})
	n.Size = oneOf[uint64](random, 20, 1024, 50_000, 1<<20, 16<<20)
	n.Handler = oneOf(random, time.Millisecond, 80*time.Millisecond, 10*time.Second)
	n.Failures, n.Rejected = oneOf(random, 0, 0.01, 0.5), oneOf(random, 0, 0.001, 0.05)
	n.ConsumersAway, n.DownstreamAway = oneOf(random, 0, time.Minute, time.Hour), oneOf(random, 0, 30*time.Minute)
	n.DedupWindow, n.TTL = oneOf(random, 0, time.Minute, time.Hour), oneOf(random, 0, 0, 10*time.Minute)
	return n
}

func oneOf[T any](random *rand.Rand, all ...T) T { return all[random.IntN(len(all))] }

// partsAtThePeak returns the used part of each limit, on nodes that have just the memory and disk of the forecast.
func partsAtThePeak(s *Setup, f *Forecast) map[string]float64 {
	n, set := s.Needs.complete(), s.Settings
	working := min(n.highest()*n.Handler.Seconds(), float64(s.handlers()))
	messages, dead := float64(s.backlog(&n, 0).Most)+working, n.Rate*n.Rejected*deadFor.Seconds()
	stored := int64((messages + dead) * float64(n.Size+diskBytes))
	const logAndReserves = (512 + 96 + 70) << 20 // as in docs/operations/storage.md
	disk := budget.DiskRoom(int64(f.Disk)-logAndReserves-stored/100*135, stored)
	indexed := int64(messages*waitingBytes + dead*deadBytes)
	memory := budget.MemoryRoom(int64(float64(f.Memory)/memoryFactor), indexed)
	return map[string]float64{
		"max-messages":     messages / float64(set.MaxMessages),
		"max-bytes":        messages * float64(n.Size) / float64(set.MaxBytes),
		"dlq-max-messages": dead / float64(set.DLQMessages),
		"dedup":            n.published(set.Dedup) / float64(max(1, set.DedupCapacity)),
		"consumers":        float64(s.Processes) / api.MaxConsumersPerQueueV4,
		"unacked_bytes":    float64(s.Prefetch) * float64(n.Size) / unackedBytes,
		"backlog_disk":     float64(stored) / float64(disk.Limit(stored, 0)),
		"backlog_memory":   float64(indexed) / float64(memory.Limit(indexed, 0)),
	}
}

// TestPlannedQueueIsNearNoLimitAtItsPeak allows a warning only for a setting that is at its maximum, and then
// the forecast must have one too.
func TestPlannedQueueIsNearNoLimitAtItsPeak(t *testing.T) {
	random, faults := rand.New(rand.NewPCG(1, 1)), map[string]Needs{}
	for range 1000 {
		n := randomNeeds(random)
		s, err := Plan("q", n)
		require.NoError(t, err)
		f := s.Forecast()
		atMaximum := map[string]bool{"dedup": s.Settings.DedupCapacity == client.MaxDedupCapacity, "unacked_bytes": 2*s.Processes > api.MaxConsumersPerQueue}
		warned, near := slices.ContainsFunc(f.Warnings, func(w Warning) bool { return w.Kind == WarnNearLimit || w.Kind == WarnDedup }), false
		for name, part := range partsAtThePeak(s, &f) {
			if part < limit.NearBegins {
				continue
			}
			near = true
			if !atMaximum[name] || !warned {
				faults[name] = n
			}
		}
		if warned && !near {
			faults["a needless warning"] = n
		}
	}
	for name, n := range faults {
		t.Errorf("%s: %+v", name, n)
	}
}

func TestPlanWarnsOfALimitThatIsNear(t *testing.T) {
	for want, change := range map[string]func(*Setup){
		"of 1,400,000 messages that fit":        func(s *Setup) { s.Settings.MaxMessages = 1_400_000 },
		"600,000 of 700,000 deduplication IDs":  func(s *Setup) { s.Settings.DedupCapacity = 700_000 },
		"51,840 of 60,000 dead letters":         func(s *Setup) { s.Settings.DLQMessages = 60_000 },
		"1,000,000 of 1,048,576 message groups": func(s *Setup) { s.Needs.Groups = 1_000_000 },
		"4,000 of 4,096 consumers":              func(s *Setup) { s.Resize(4000, 1, 0) },
	} {
		s, err := Plan("checkout", shop())
		require.NoError(t, err)
		require.Empty(t, s.Forecast().Warnings)
		change(s)
		if all := s.Forecast().Warnings; assert.Len(t, all, 1, want) {
			assert.Equal(t, WarnNearLimit, all[0].Kind)
			assert.Contains(t, all[0].Text, want)
		}
	}
}
