package fsm

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// charged returns the memory that the leader counts, also in advance.
func (w *brokenWorker) charged() uint64 {
	return w.s.MessageMemory() + w.s.HistoryMemory() + w.s.DeathsAhead()
}

// forwardAll moves the dead letters of a queue to its target.
func (w *brokenWorker) forwardAll(queue string) {
	for {
		f, ok := w.s.Forwarding(w.queue(queue).Incarnation, LetterCursor{}, api.MaxItems)
		if !ok || len(f.Items) == 0 {
			return
		}
		w.ok(&command.Amend{OpHeader: w.op(), Queue: f.From, Action: api.AmendMove, To: f.To, Items: f.Items})
	}
}

func TestAdvanceChargesAreLowForPackedLettersAndCoverAllLetters(t *testing.T) {
	expiry, group := api.QueueSettings{TTLMs: 1000, ExpiredDead: true}, api.QueueSettings{GroupFailure: api.GroupDead}
	for _, c := range []struct {
		name                 string
		settings             api.QueueSettings
		queues, each, groups int
		target               string
		most                 uint64 // bytes that a waiting message is charged
	}{
		{"expiry", expiry, 1, 20_000, 0, "", 70},
		{"expiry with a target", expiry, 1, 20_000, 0, "to", 70},
		{"expiry with a FIFO target", expiry, 1, 5000, 100, "to", 330},
		{"expiry in small queues", expiry, 10, 500, 0, "", 300},
		{"groups", group, 1, 20_000, 100, "", 90},
		{"groups with a FIFO target", group, 1, 5000, 100, "to", 400},
		{"few groups with a FIFO target", group, 1, 5000, 7, "to", 400},
		{"groups in small queues", group, 10, 500, 10, "", 400},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newBrokenWorker(t, command.VersionCurrent, historyMax)
			w.unchecked = true
			w.create("to", 0, api.QueueOptions{})
			empty := heap()
			for i := range c.queues {
				w.ok(&command.QueueCreate{OpHeader: w.op(), Queue: fmt.Sprint(i), Settings: c.settings, Options: api.QueueOptions{DeadLetterTarget: c.target}})
				for range c.each / 100 {
					w.send(fmt.Sprint(i), c.groups)
				}
			}
			messages, before := uint64(c.queues*c.each), w.charged()

			w.lease += 2000
			for range messages / 1000 { // an entry expires only some messages
				w.do()
			}
			var letters uint64
			for i := range c.queues {
				queue := fmt.Sprint(i)
				if c.settings.GroupFailure == api.GroupDead {
					w.ok(&command.Settle{OpHeader: w.op(), Items: w.takeFrom(queue, uint32(c.groups), api.ActionReject)})
					w.rounds(1000)
				}
				w.forwardAll(queue)
				letters += w.queue(queue + api.DeadLetterSuffix).Ready
			}
			w.s.work = work{}
			t.Logf("charged %d B, then %d B; heap %d B", before/messages, w.charged()/messages, (heap()-empty-w.s.Bodies().Held())/messages)
			require.NoError(t, w.s.Check())
			require.Equal(t, messages, letters+w.queue("to").Ready)
			require.LessOrEqual(t, before/messages, c.most)
			require.LessOrEqual(t, w.charged(), before)
		})
	}
}

// A packed letter is smaller than a retry, so room for it would only pace workers that put many jobs off.
func TestRetriesAreChargedInAdvanceOnlyForUnpackedLetters(t *testing.T) {
	for _, c := range []struct {
		name                 string
		queues, each, groups int
		target               string
		most                 uint64 // bytes in advance for a retry
	}{
		{"one queue", 1, 20_000, 0, "", 10},
		{"a target", 1, 20_000, 0, "to", 10},
		{"a FIFO target", 1, 5000, 5000, "to", 120},
		{"small queues", 10, 500, 0, "", 120},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newBrokenWorker(t, command.VersionCurrent, 0) // details have their own budget
			w.unchecked = true
			w.create("to", 0, api.QueueOptions{})
			for i := range c.queues {
				settings := api.QueueSettings{FailureLimit: 2}
				w.ok(&command.QueueCreate{OpHeader: w.op(), Queue: fmt.Sprint(i), Settings: settings, Options: api.QueueOptions{DeadLetterTarget: c.target}})
				for group := range c.groups {
					records := recordsOfKind(1, 4, record.Message{GroupKey: fmt.Sprint(group)})
					w.ok(&command.Publish{OpHeader: w.op(), Queue: fmt.Sprint(i), Count: 1, Records: records})
				}
				for range (c.each - c.groups) / 100 {
					w.send(fmt.Sprint(i), 0)
				}
			}
			fail := func(delay uint32) {
				for i := range c.queues {
					for range c.each / 100 {
						items := w.takeFrom(fmt.Sprint(i), 100, api.ActionNack)
						for k := range items {
							items[k].Reason, items[k].DelayMs = api.ReasonMessage, delay
						}
						w.ok(&command.Settle{OpHeader: w.op(), Items: items})
					}
				}
			}
			fail(1000)
			messages, before := uint64(c.queues*c.each), w.charged()
			require.LessOrEqual(t, w.s.DeathsAhead()/messages, c.most)

			w.lease += 2000
			w.rounds(100)
			fail(0)
			var letters uint64
			for i := range c.queues {
				w.forwardAll(fmt.Sprint(i))
				letters += w.queue(fmt.Sprint(i) + api.DeadLetterSuffix).Ready
			}
			require.NoError(t, w.s.Check())
			require.Equal(t, messages, letters+w.queue("to").Ready)
			require.LessOrEqual(t, w.charged(), before+uint64(c.groups)*whereBytes)
		})
	}
}

func TestAFewMessageGroupsDoNotRaiseTheChargeOfAWholeBacklog(t *testing.T) {
	w := newBrokenWorker(t, command.VersionCurrent, historyMax)
	w.ok(&command.QueueCreate{OpHeader: w.op(), Queue: "q", Settings: api.QueueSettings{TTLMs: 1000, ExpiredDead: true}, Options: withLetterRoute})
	w.publish("q", 5000)
	before := w.charged()
	w.send("q", 10)
	require.Less(t, w.charged()-before, uint64(100*500))
}

// Otherwise the retries of workers that stop would use up the room of small queues, and could raise the backlog alarm.
func TestRetriesTakeNoMoreOfTheBacklogLimitWhenTheyAreReadyAgain(t *testing.T) {
	for _, messages := range []int{500, 5000} { // the second are packed
		w := newBrokenWorker(t, command.VersionCurrent, historyMax)
		w.create("q", messages, api.QueueOptions{})
		untried := w.s.MessageMemory()
		w.nack("q", 1)
		require.EqualValues(t, messages, w.queue("q").Ready)
		require.Less(t, w.s.MessageMemory(), 3*untried)
		require.NoError(t, w.s.Check())
	}
}

// An empty queue takes any batch, so no hold leaves room for its letters, and they are too few to be packed.
func TestLettersThatDieTogetherInSmallQueuesDoNotGrow(t *testing.T) {
	const queues, each = 100, 200
	w := newBrokenWorker(t, command.VersionCurrent, historyMax)
	w.unchecked = true
	for i := range queues {
		w.ok(&command.QueueCreate{OpHeader: w.op(), Queue: fmt.Sprint(i), Settings: api.QueueSettings{TTLMs: 1000, ExpiredDead: true}})
		w.publish(fmt.Sprint(i), each)
	}
	w.s.work = work{}
	waiting := heap()
	w.lease += 2000
	for range queues * each / dueMax {
		w.do()
	}
	w.do()
	w.s.work = work{}
	require.EqualValues(t, each, w.queue("99.dlq").Ready)
	dead := heap()
	require.Less(t, (int64(dead)-int64(waiting))/(queues*each), int64(deathBytes/4))

	restored := copyOf(t, w.s)
	require.Less(t, (int64(heap())-int64(dead))/(queues*each), int64(messageBytes+deathBytes/4), "after a restart")
	require.Equal(t, w.s.Hash(), restored.Hash())
}

func TestLettersShareTheirDeathOnlyIfNoFieldDiffers(t *testing.T) {
	letter := func() *more { return &more{death: &death{}} }
	for _, part := range []func(*more) any{
		func(x *more) any { return x }, func(x *more) any { return x.death }, func(x *more) any { return &x.death.Death },
	} {
		for field := range reflect.TypeOf(part(letter())).Elem().Fields() {
			if field.Name == "death" || field.Anonymous {
				continue
			}
			var shared sharedDeath
			first, other := shared.of(letter()), letter()
			require.Same(t, first, shared.of(letter()))
			value := reflect.ValueOf(part(other)).Elem().FieldByIndex(field.Index)
			switch v := reflect.NewAt(field.Type, value.Addr().UnsafePointer()).Elem(); v.Kind() {
			case reflect.Slice:
				v.Set(reflect.MakeSlice(field.Type, 1, 1))
			case reflect.Pointer:
				v.Set(reflect.New(field.Type.Elem()))
			case reflect.String:
				v.SetString("x")
			case reflect.Bool:
				v.SetBool(true)
			default:
				v.Set(reflect.ValueOf(1).Convert(field.Type))
			}
			require.Same(t, other, shared.of(other), field.Name)
			require.NotSame(t, other, shared.of(letter()), field.Name)
		}
	}
}
