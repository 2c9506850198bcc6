//go:build !race && !invariants

package fsm

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

var workersVersion = flag.Uint("workers-version", uint(command.VersionCurrent), "machine version for the tests of workers' faults")

const (
	second = time.Second
	minute = time.Minute
	hour   = time.Hour

	onlyBacklog = -1 // for situation.every
	noTail      = time.Nanosecond
	unlimited   = 10_000 // prefetch
)

// faultCosts has the highest cost that each situation may have. The manual quotes some of them:
// go test ./fsm -run TestFaultsOfWorkersCost -v prints all figures.
var faultCosts = []struct {
	name          string
	without, with cost // the breaker
	situation
}{
	{"outage of a minute", cost{120, 1800, 0}, cost{65, 110, 0}, situation{outage: minute}},
	{"outage of an hour", cost{520, 38000, 3400}, cost{3650, 480, 0}, situation{outage: hour, every: second, duration: hour + 5*minute}},
	{"flapping", cost{30, 2400, 0}, cost{20, 650, 0}, situation{outage: 4 * minute, flap: 15 * second}},
	{"10% poison", cost{2, 3200, 0}, cost{2, 3200, 0}, situation{poison: 0.1}},
	{"workers raise, one poison", cost{2, 55, 0}, cost{2, 55, 0}, situation{raises: true, prefetch: 10, backlog: 21, poisoned: 1}},
	{"workers raise, outage of twelve minutes", cost{750, 3000, 160}, cost{750, 220, 0},
		situation{raises: true, every: second, outage: 12 * minute}},
	{"workers raise, prefetch 10, outage of twelve minutes", cost{750, 3000, 160}, cost{750, 220, 0},
		situation{raises: true, prefetch: 10, every: second, outage: 12 * minute}},
	{"workers raise, five messages, outage of twelve minutes", cost{0, 50, 5}, cost{780, 220, 0},
		situation{raises: true, prefetch: 10, every: onlyBacklog, backlog: 5, outage: 12 * minute}},
	{"workers raise, 20 groups, outage of twelve minutes", cost{950, 400, 20}, cost{750, 220, 0},
		situation{raises: true, groups: 20, every: second, outage: 12 * minute}},
	// The first message fails alone, exactly like a poison message.
	{"workers raise, single active, outage of twelve minutes", cost{950, 20, 1}, cost{780, 220, 1},
		situation{raises: true, singleActive: true, workers: 1, every: second, outage: 12 * minute}},
	{"workers die, outage of twelve minutes", cost{0, 200, 20}, cost{750, 220, 0},
		situation{dies: true, every: onlyBacklog, backlog: 20, outage: 12 * minute}},
	{"30% poison", cost{2, 9000, 0}, cost{2, 9000, 0}, situation{poison: 0.3}},
	{"90% poison", cost{2, 25000, 0}, cost{60, 25000, 0}, situation{poison: 0.9}},
	{"200 poison in a row", cost{2, 2000, 0}, cost{2, 2200, 0}, situation{backlog: 200, poisoned: 200}},
	{"200 poison in a row, with a TTL", cost{2, 2000, 0}, cost{2, 2200, 0}, situation{backlog: 200, poisoned: 200, ttl: true}},
	{"200 poison of a high priority", cost{2, 2000, 0}, cost{2, 2200, 0}, situation{backlog: 200, poisoned: 200, urgent: true}},
	{"39 rejects in a row", cost{2, 39, 0}, cost{2, 39, 0}, situation{backlog: 39, poisoned: 39, rejects: true}},
	{"90% rejects that are kept", cost{1, 2600, 0}, cost{1, 2600, 0}, situation{poison: 0.9, rejects: true, keepRejected: true}},
	{"rejects that are kept, outage of a minute", cost{1, 340, 340}, cost{1, 340, 340}, situation{outage: minute, rejects: true, keepRejected: true}},
	{"five failing tenants", cost{1, 500, 0}, cost{21, 1100, 0}, situation{tenants: 5, backlog: 50, poisoned: 50, every: 30 * second}},
	{"50 failing tenants", cost{1, 5000, 0}, cost{20, 6000, 0}, situation{tenants: 50, backlog: 500, poisoned: 500, every: 30 * second}},
	{"no backoff, outage of a minute", cost{2, 3300, 330}, cost{65, 110, 1}, situation{noBackoff: true, outage: minute}},
	// The first message of this outage may be alone until it has nearly reached its limit.
	{"one a minute, outage of an hour", cost{520, 700, 60}, cost{3650, 480, 1},
		situation{every: minute, duration: hour + 5*minute, outage: hour}},
	{"five messages, outage of an hour", cost{0, 50, 5}, cost{3900, 480, 0}, situation{every: onlyBacklog, backlog: 5, outage: hour}},
	{"one a minute, one poison", cost{1, 10, 0}, cost{1, 10, 0}, situation{every: minute, duration: hour, backlog: 1, poisoned: 1}},
	{"20 groups, outage of an hour", cost{3600, 1800, 170}, cost{3700, 480, 7},
		situation{groups: 20, every: second, duration: hour + 5*minute, outage: hour}},
	{"20 groups, all heads poison", cost{520, 200, 0}, cost{10000, 1100, 0},
		situation{groups: 20, every: onlyBacklog, backlog: 400, poisoned: 20, tail: 6 * hour}},
	{"single active, outage of an hour", cost{3700, 100, 10}, cost{3900, 280, 7},
		situation{singleActive: true, workers: 1, every: second, duration: hour + 5*minute, outage: hour}},
	{"single active, two poison", cost{1000, 20, 0}, cost{1500, 150, 0},
		situation{singleActive: true, workers: 1, every: onlyBacklog, backlog: 100, poisoned: 2, tail: 2 * hour}},
	{"backlog of 100, outage of an hour", cost{0, 1000, 100}, cost{3650, 480, 0}, situation{every: onlyBacklog, backlog: 100, outage: hour}},
	{"90% fail for ten minutes", cost{520, 17000, 300}, cost{800, 17000, 50},
		situation{outage: 10 * minute, failing: 0.9, duration: 700 * second}},
	{"prefetch 100, late acks", cost{720, 8000, 250}, cost{660, 250, 0},
		situation{prefetch: 100, workers: 20, work: 10 * second, every: second * 2 / 3, outage: 10 * minute, duration: 700 * second}},
	{"25 threads, backlog, outage of ten minutes", cost{0, 10000, 1000}, cost{630, 330, 0},
		situation{threads: true, prefetch: 25, every: onlyBacklog, backlog: 1000, outage: 10 * minute}},
	{"25 threads, few messages, outage of ten minutes", cost{0, 80, 8}, cost{630, 180, 0},
		situation{threads: true, prefetch: 25, workers: 1, every: onlyBacklog, backlog: 8, outage: 10 * minute}},
	{"batches of ten, outage of five minutes", cost{520, 12000, 0}, cost{360, 330, 0},
		situation{batch: 10, prefetch: 10, outage: 5 * minute, duration: 20 * minute, tail: noTail}},
	{"acks every 50, 10% poison", cost{60, 2600, 0}, cost{60, 2600, 0},
		situation{ackEvery: 50, prefetch: 100, poison: 0.1, tail: noTail}},
	{"acks every 50 with 20% poison", cost{65, 5200, 0}, cost{65, 5200, 0},
		situation{ackEvery: 50, prefetch: 100, poison: 0.2, tail: noTail}},
	{"acks every 50, 10% poison, no backoff", cost{55, 3000, 0}, cost{100, 3000, 0},
		situation{ackEvery: 50, prefetch: 100, poison: 0.1, noBackoff: true, tail: noTail}},
	{"acks every 20, outage of a minute", cost{120, 1800, 0}, cost{125, 160, 0},
		situation{ackEvery: 20, prefetch: 50, outage: minute, tail: noTail}},
	{"acks every 20, 10% poison, outage of a minute", cost{120, 4000, 0}, cost{190, 2500, 0},
		situation{ackEvery: 20, prefetch: 50, poison: 0.1, outage: minute, tail: noTail}},
	// Held tasks look like the finished ones of a worker that acks in batches, so the breaker needs longer to open.
	{"Celery ETA, outage of five minutes", cost{520, 6200, 0}, cost{360, 180, 0},
		situation{kept: 0.5, prefetch: unlimited, outage: 5 * minute}},
	{"rejects, outage of an hour", cost{2, 3900, 3900}, cost{3650, 100, 100},
		situation{rejects: true, outage: hour, every: second, duration: hour + 5*minute}},
	{"one broken worker", cost{250, 4300, 12}, cost{10, 150, 0}, situation{broken: 1, work: 400 * time.Millisecond}},
	{"one broken worker that reconnects", cost{250, 4300, 12}, cost{250, 4300, 7},
		situation{broken: 1, work: 400 * time.Millisecond, reconnects: true}},
	{"20 groups, one broken worker", cost{40, 1100, 0}, cost{5, 150, 0}, situation{groups: 20, broken: 1}},
	{"three broken workers", cost{520, 12000, 450}, cost{10, 480, 0}, situation{broken: 3, work: 100 * time.Millisecond}},
	{"only worker broken for ten minutes", cost{520, 28000, 850}, cost{620, 180, 0},
		situation{workers: 1, outage: 10 * minute, duration: 700 * second}},
	{"one hung worker, outage of a minute", cost{120, 1800, 0}, cost{65, 110, 0}, situation{hung: 1, outage: minute}},
	{"downstream, outage of a minute", cost{120, 1800, 0}, cost{65, 110, 0}, situation{downstream: true, outage: minute}},
}

func simulate(t *testing.T, x situation, breaker bool, seed uint64) *workerSim {
	w := newWorkerSim(t, x, command.Version(*workersVersion), breaker, seed)
	w.run()
	return w
}

func TestFaultsOfWorkersCostHealthyMessagesLittle(t *testing.T) { checkWorkerFaults(t, manualSeed) }

const manualSeed = 1

func manualLine(name string, without, with cost) string {
	return fmt.Sprintf("| %s | %d → %d | %d → %d | %d s → %d s |", name, without.wasted, with.wasted, without.dead, with.dead, without.delay, with.delay)
}

func isInManual(t *testing.T, text string) bool {
	page, err := os.ReadFile("../docs/reference/retries.md")
	if err != nil {
		t.Fatal(err)
	}
	return strings.Contains(string(page), text)
}

func TestFaultsOfWorkersWithMoreSeeds(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	checkWorkerFaults(t, 0, 2)
	checkMixtures(t, 20, 300)
}

func checkWorkerFaults(t *testing.T, seeds ...uint64) {
	for _, row := range faultCosts {
		t.Run(row.name, func(t *testing.T) {
			for _, seed := range seeds {
				without, with := simulate(t, row.situation, false, seed).cost(), simulate(t, row.situation, true, seed).cost()
				t.Logf("seed %d, p99 delay in seconds/failed deliveries/healthy dead letters: %v without the breaker, %v with it", seed, without, with)
				if line := manualLine(row.name, without, with); seed == manualSeed && isInManual(t, "| "+row.name+" |") && !isInManual(t, line) {
					t.Errorf("docs/reference/retries.md must have the line\n%s", line)
				}
				if !without.within(row.without) || !with.within(row.with) {
					t.Errorf("the bounds are %v without the breaker, and %v with it", row.without, row.with)
				}
			}
		})
	}
}

// Slow acks keep the queue's breaker closed in the first minutes of the outage, so the workers' own breakers open.
func TestFirstWorkerThatRecoversDoesNotTakeTheWholeBacklog(t *testing.T) {
	x := situation{prefetch: unlimited, workers: 20, work: 10 * second, every: 2 * second, duration: minute, backlog: 1000, outage: 10 * minute, tail: hour}
	for seed := range uint64(3) {
		w := simulate(t, x, true, seed)
		for _, k := range w.team {
			if k.handled > 2*x.backlog/x.workers {
				t.Errorf("seed %d: worker %d has handled %d messages, at a cost of %v", seed, k.number, k.handled, w.cost())
			}
		}
	}
}

func TestBrokenWorkersAreCounted(t *testing.T) {
	s := simulate(t, situation{broken: 3, duration: 2 * minute}, true, 0).publisher.s
	queueID, _ := s.QueueID("q")
	if counts, _ := s.QueueCounts(queueID); counts.FailingConsumers != 3 {
		t.Errorf("%+v", counts)
	}
}

// mixture returns a situation with several faults. At least one worker is healthy, and a batch is always one message,
// because a worker would wait for the rest of its last batch.
func mixture(r *rand.Rand) situation {
	oneOf := func(values ...int) int { return values[r.IntN(len(values))] }
	sometimes := func() bool { return r.IntN(4) == 0 }
	x := situation{
		every: time.Duration(oneOf(onlyBacklog, 1, 10)) * second, duration: 2 * minute, tail: 1000 * hour,
		backlog: oneOf(0, 5, 40), poisoned: oneOf(0, 1, 12), poison: float64(oneOf(0, 0, 10, 30)) / 100, groups: oneOf(0, 0, 3, 20),
		urgent: sometimes(), singleActive: sometimes(), noBackoff: sometimes(),
		outage: time.Duration(oneOf(0, 5, 60, 600)) * second, flap: time.Duration(oneOf(0, 0, 15)) * second, failing: float64(oneOf(100, 100, 90)) / 100,
		prefetch: uint32(oneOf(1, 1, 10, unlimited)), work: time.Duration(oneOf(50, 2000)) * time.Millisecond,
		crashes: float64(oneOf(0, 0, 5)) / 100, reconnects: sometimes(), rejects: sometimes(),
	}
	if !x.singleActive {
		x.broken, x.hung = oneOf(0, 0, 1, 2), oneOf(0, 0, 1)
	}
	if x.hung > 0 {
		x.lease = 10 * minute
	}
	x.downstream = x.poison == 0 && x.poisoned == 0 && sometimes() // such a failure leads to no limit
	return x
}

func TestEveryMessageEndsUnderMixedFaults(t *testing.T) { checkMixtures(t, 0, 20) }

func checkMixtures(t *testing.T, firstSeed, end uint64) {
	for seed := firstSeed; seed < end; seed++ {
		x := mixture(rand.New(rand.NewPCG(seed, 1)))
		for _, breaker := range []bool{false, true} {
			t.Run(fmt.Sprint("seed ", seed, " breaker ", breaker), func(t *testing.T) {
				w := newWorkerSim(t, x, command.Version(*workersVersion), breaker, seed)
				w.checkEach = 97
				w.run()
				acked := 0
				for _, k := range w.team {
					acked += k.handled
				}
				dead := w.publisher.queue("q" + api.DeadLetterSuffix).Ready
				if published := len(w.jobs) - 1; acked+int(dead) != published {
					t.Errorf("%d of %d messages were acked, and %d are dead letters\n%+v\n%+v", acked, published, dead, x, w.publisher.queue("q"))
				}
			})
		}
	}
}
