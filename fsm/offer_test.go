package fsm

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// offerRun is a random history of one session and the queue q.
type offerRun struct {
	t      *testing.T
	s      *state
	rng    *rand.Rand
	clock  command.Clock
	number uint64
	leased []api.SettleItem
}

func (x *offerRun) feed() *fuzzInput {
	f := &fuzzInput{b: make([]byte, 32)}
	for i := range f.b {
		f.b[i] = byte(x.rng.Uint32())
	}
	return f
}

func (x *offerRun) header() command.OpHeader {
	x.number++
	return command.OpHeader{Session: sessionID("a"), Epoch: 1, Number: x.number, AnsweredThrough: x.number - 1}
}

// apply applies an entry, and returns the numbers of the consumers that got its deliveries.
func (x *offerRun) apply(commands ...command.Command) (consumers []uint32) {
	a, err := x.s.Apply(x.s.Index()+1, entryOf(x.clock, commands...))
	require.NoError(x.t, err)
	for _, e := range a.Effects {
		if e.Kind == EffectDeliver {
			x.leased, consumers = append(x.leased, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token}), append(consumers, e.Consumer)
		}
	}
	return consumers
}

func (x *offerRun) step() {
	switch n := x.rng.IntN(20); {
	case n < 8:
		count := 1 + x.rng.IntN(3)
		x.apply(&command.Publish{OpHeader: x.header(), Queue: "q", Count: uint32(count), Records: recordsOfKind(count, 10, x.feed().message())})
	case n < 14 && len(x.leased) > 0:
		i := x.rng.IntN(len(x.leased))
		it := x.leased[i]
		x.leased, it.Action = slices.Delete(x.leased, i, i+1), api.ActionAck
		if x.rng.IntN(2) == 0 {
			it.Action, it.Reason = api.ActionNack, api.ReasonDownstream
		}
		x.apply(&command.Settle{OpHeader: x.header(), Items: []api.SettleItem{it}})
	case n == 14:
		x.apply(&command.QueuePause{OpHeader: x.header(), Queue: "q", Paused: x.rng.IntN(4) == 0})
	case n == 15 && x.rng.IntN(2) == 0:
		x.apply(&command.Consume{OpHeader: x.header(), Queue: "q", Consumer: 1, CreditMessages: 1})
	case n == 15:
		x.apply(&command.Cancel{OpHeader: x.header(), Consumer: 1})
	default:
		x.clock.LeaseMillis += int64(x.rng.IntN(4000))
		x.clock.SteadyMillis, x.clock.WallMillis = x.clock.LeaseMillis+1, x.clock.LeaseMillis+1000
		x.apply()
	}
}

func TestOfferIsWhatATakeGets(t *testing.T) {
	offered, heldBack := 0, 0
	for seed := range uint64(360) {
		x := &offerRun{t: t, s: newState(1), rng: rand.New(rand.NewPCG(seed, 0))}
		settings := x.feed().settings()
		settings.Exclusive, settings.MaxMessages, settings.MaxBytes = seed%5 == 0, 0, 0
		limitsTenants := seed >= 300
		settings.Fair = settings.Fair || limitsTenants
		x.apply(&command.SetVersion{Version: command.VersionTakes}, &command.Open{Session: sessionID("a")},
			&command.Attach{Session: sessionID("a"), Epoch: 1, Node: "n"}, &command.QueueCreate{OpHeader: x.header(), Queue: "q", Settings: settings})
		if seed >= 200 && settings.Exclusive {
			waits := api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{WaitForRetry: true}}}
			x.apply(&command.SetVersion{Version: command.VersionOf(api.RuleWaitForRetry)}, &command.QueueOptions{OpHeader: x.header(), Queue: "q", Change: waits})
		}
		id, created := x.s.QueueID("q")
		for i := 0; i < 150 && created; i++ {
			if limitsTenants && i%30 == 0 {
				x.apply(&command.SetVersion{Version: command.VersionOf(api.RuleTenantMaxLeased)}, limitTenants(x.header(), x.rng.Uint64N(4)))
				x.s = copyOf(t, x.s)
			}
			x.step()
			if x.rng.IntN(4) > 0 {
				continue
			}
			const take = 2
			most := 1 + x.rng.IntN(8)
			o, _ := x.s.Offer(id, x.clock.LeaseMillis, most)
			got := x.apply(&command.Take{OpHeader: x.header(), Queue: "q", Consumer: take, MaxMessages: uint32(most), QueueLease: true})
			require.Len(t, slices.DeleteFunc(got, func(c uint32) bool { return c != take }), o.Messages, "seed %d, step %d: %+v", seed, i, settings)
			offered += o.Messages
			if o.Ready && o.Messages == 0 {
				heldBack++
			}
		}
	}
	require.Greater(t, offered, 1000)
	require.Greater(t, heldBack, 100)
}
