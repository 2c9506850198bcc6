package fsm

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"runtime"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// packAll packs every page of ready and parked messages, however few they are.
func packAll(s *state) {
	for _, id := range s.queues.Keys() {
		q := s.queue(id)
		if q.messageCount() == 0 {
			continue
		}
		q.returned.PackAll(pagePacker{})
		q.parked.PackAll(pagePacker{})
		if q.subqueues != nil {
			for _, n := range q.subqueues.all.Keys() {
				q.subqueues.changeReturned(n, func(k *readyList) { k.returned.PackAll(pagePacker{}) })
			}
		}
		s.setMemory(&q.memoryCounted, q.memory(), q.savings())
	}
}

// fillAtRandom sets most parts of a value, so a field that is added later is tested too.
func fillAtRandom(t *testing.T, rng *rand.Rand, v reflect.Value) {
	v = reflect.NewAt(v.Type(), unsafe.Pointer(v.UnsafeAddr())).Elem() // also unexported fields
	switch kind := v.Kind(); {
	case rng.IntN(5) == 0:
	case kind == reflect.Bool:
		v.SetBool(true)
	case kind == reflect.String:
		v.SetString(fmt.Sprint("text ", rng.IntN(50)))
	case v.CanInt():
		v.SetInt(int64(rng.Uint64()) >> rng.IntN(64))
	case v.CanUint():
		v.SetUint(rng.Uint64() >> rng.IntN(64))
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillAtRandom(t, rng, v.Elem())
	case kind == reflect.Struct:
		for i := range v.NumField() {
			fillAtRandom(t, rng, v.Field(i))
		}
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1+rng.IntN(3), 3))
		fallthrough
	case kind == reflect.Array:
		for i := range v.Len() {
			fillAtRandom(t, rng, v.Index(i))
		}
	default:
		t.Fatalf("cannot fill a %v", v.Type())
	}
}

func TestAPackedPageKeepsEveryField(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	for range 100 {
		all := make([]message, 1+rng.IntN(32))
		for i := range all {
			fillAtRandom(t, rng, reflect.ValueOf(&all[i]).Elem())
		}
		skip := rng.IntN(len(all))
		got := make([]message, len(all)-skip)
		pagePacker{}.Unpack(pagePacker{}.Pack(all), skip, got)
		require.Equal(t, all[skip:], got)
	}
}

// send publishes 100 messages to a queue, which take turns among so many groups.
func (w *brokenWorker) send(queue string, groups int) {
	c := &command.Publish{OpHeader: w.op(), Queue: queue, Count: 100}
	for i := range 100 {
		m := record.Message{Body: make([]byte, i*7%50)}
		if groups > 0 {
			m.GroupKey = fmt.Sprint(i % groups)
		}
		data, err := record.Append(nil, &m)
		require.NoError(w.t, err)
		c.Records = wire.AppendBytes(c.Records, data)
	}
	w.ok(c)
}

func TestCountedMemoryOfPackedLettersIsNearTheHeap(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	const messages = 30_000
	common, own := func(int) string { return fmt.Sprintf("%0200d", 0) }, func(n int) string { return fmt.Sprintf("%0200d", n) }
	reject := func(w *brokenWorker) { w.settle("q", 1, api.ActionReject, 0) }
	limited := api.QueueOptions{Rules: api.QueueRules{MaxReady: api.LimitOf(100)}}
	forward := func(w *brokenWorker) { reject(w); w.move("q.dlq", "to") }
	for _, c := range []struct {
		name     string
		most     float64 // bytes of a message
		settings api.QueueSettings
		options  api.QueueOptions
		groups   int
		text     func(int) string
		fail     func(*brokenWorker) // after each 100 messages
	}{
		{name: "overflow", most: 30, options: limited},
		{name: "waiting with a TTL", most: 60, settings: api.QueueSettings{TTLMs: 1e6}},
		{name: "reject", most: 40, fail: reject},
		{name: "reject in any order", most: 70, fail: func(w *brokenWorker) {
			if w.shuffle = true; w.queue("q").Ready == 1000 {
				reject(w)
			}
		}},
		{name: "common error", most: 50, text: common, fail: reject},
		{name: "own error", most: 280, text: own, fail: reject},
		{name: "ten nacks", most: 120, fail: func(w *brokenWorker) { w.nack("q", 10) }},
		{name: "redriven", most: 50, fail: forward},
		{name: "forwarded", most: 50, options: api.QueueOptions{DeadLetterTarget: "to"}, fail: forward},
		{name: "FIFO target", most: 550, options: api.QueueOptions{DeadLetterTarget: "to"}, groups: 100, fail: forward},
		{name: "routed", most: 40, options: withLetterRoute, fail: func(w *brokenWorker) { reject(w); w.route("q", "to") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newBrokenWorker(t, command.VersionCurrent, 1<<30)
			w.text = func(int) string { return "rejected by an AMQP consumer" }
			if c.text != nil {
				w.text = c.text
			}
			c.settings.Retry = api.RetryImmediate
			w.create("to", 0, api.QueueOptions{})
			w.ok(&command.QueueCreate{OpHeader: w.op(), Queue: "q", Options: c.options, Settings: c.settings})
			w.unchecked = true
			for range messages / 100 {
				w.send("q", c.groups)
				if c.fail != nil {
					c.fail(w)
				}
			}
			require.NoError(t, w.s.Check())
			require.EqualValues(t, messages, w.queue("q").Ready+w.queue("q.dlq").Ready+w.queue("to").Ready)
			states := []*state{w.s, copyOf(t, w.s)}
			w.s = nil
			for i, when := range []string{"before a snapshot", "after its load"} {
				counted := float64(states[i].MessageMemory()+states[i].HistoryMemory()) / messages
				states[i].work = work{}
				with := heap()
				states[i].queues.Clear()
				taken := float64(with-heap()) / messages
				t.Logf("%s: %.0f B, %.0f B counted", when, taken, counted)
				require.InEpsilon(t, taken, counted, 1.0/3, when)
				require.Less(t, taken, c.most, when)
			}
			runtime.KeepAlive(states)
		})
	}
}

func TestPackingCountsOnlyForMemoryAndOnlyFromVersion9(t *testing.T) {
	w := newBrokenWorker(t, 8, historyMax)
	w.text = func(int) string { return "no" }
	w.create("q", 0, api.QueueOptions{})
	for range 3 {
		w.publish("q", 1000)
		w.settle("q", 1, api.ActionReject, 0)
	}
	memory := func() uint64 { return w.s.MessageMemory() + w.s.HistoryMemory() }
	unpacked, before := memory(), w.s.backlogOf(w.stored("q"))
	require.Equal(t, unpacked, w.s.UnpackedMemory())

	w.ok(&command.SetVersion{Version: 9})
	packed := memory()
	require.Less(t, packed, unpacked/6)
	require.Equal(t, Size{Bytes: before.Bytes, Memory: packed}, w.s.backlogOf(w.stored("q")).Size)
	require.Equal(t, unpacked, w.s.UnpackedMemory())

	w.s.bounds.Collect = 1
	w.ok(&command.QueuePurge{OpHeader: w.op(), Queue: "q.dlq"})
	require.Positive(t, memory())
	require.LessOrEqual(t, memory(), packed, "a purge must raise no alarm")
}

// A start checks the state, and must not need more memory for that than the packed letters take.
func TestTheCheckKeepsLittleMemoryForEachMessage(t *testing.T) {
	const messages = 10 * api.MaxItems
	w := newBrokenWorker(t, command.VersionCurrent, historyMax)
	w.create("q", messages, api.QueueOptions{})
	for range 10 { // leases are read without allocations
		w.ok(&command.Take{OpHeader: w.op(), Queue: "q", MaxMessages: api.MaxItems, QueueLease: true})
	}
	var before, after runtime.MemStats
	q := w.stored("q")
	runtime.ReadMemStats(&before)
	_, err := (&checker{&w.s.view}).checkMessages(q.messages, q.sequences)
	runtime.ReadMemStats(&after)
	require.NoError(t, err)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(5*messages))
}

func TestLettersGrowByAMoveBehindNewerMessages(t *testing.T) {
	w := newBrokenWorker(t, command.VersionCurrent, historyMax)
	w.text = func(int) string { return "" }
	for _, name := range []string{"a", "b"} {
		w.create(name, 1000, api.QueueOptions{})
		w.settle(name, 1, api.ActionReject, 0)
	}
	w.create("q", 2000, api.QueueOptions{Rules: api.QueueRules{MaxReady: api.LimitOf(1)}})
	w.create("to", 1, api.QueueOptions{})
	require.False(t, w.s.MoveUnpacks("q.dlq", w.stored("to").id))
	w.move("a.dlq", "to")
	w.move("b.dlq", "to")
	require.True(t, w.s.MoveUnpacks("q.dlq", w.stored("to").id), "each has an entry in the index of IDs")
}
