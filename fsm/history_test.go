package fsm

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// brokenWorker fails the messages that it takes. Its entries are too large to be recorded.
type brokenWorker struct {
	*driver
	text    func(n int) string
	texts   int
	shuffle bool // it settles in random order
}

func newBrokenWorker(t *testing.T, v command.Version, budget int) *brokenWorker {
	d := &driver{t: t, s: newState(1), id: sessionID("d")}
	d.s.bounds.History = budget
	d.do(&command.Open{Session: d.id}, &command.Attach{Session: d.id, Epoch: 1, Node: "n"})
	d.ok(&command.SetVersion{Version: v})
	return &brokenWorker{driver: d, text: stackTrace}
}

// stackTrace returns an error of about 1,000 bytes.
func stackTrace(n int) string {
	return "Traceback (most recent call last):\n" + strings.Repeat("  File \"shop/orders/step.py\", line 40, in handle\n", 19) +
		"KeyError: " + strconv.Itoa(n)
}

func (w *brokenWorker) create(queue string, messages int, o api.QueueOptions) {
	w.ok(&command.QueueCreate{OpHeader: w.op(), Queue: queue, Options: o, Settings: api.QueueSettings{Retry: api.RetryImmediate}})
	if messages > 0 {
		w.publish(queue, messages)
	}
}

// settle takes all ready messages and settles them, so many times.
func (w *brokenWorker) settle(queue string, times int, action api.Action, reason api.Reason) {
	for range times {
		var items []api.SettleItem
		for w.queue(queue).Ready > 0 {
			for _, e := range w.ok(&command.Take{OpHeader: w.op(), Queue: queue, MaxMessages: api.MaxItems, QueueLease: true}).Effects {
				if w.texts++; e.Token != 0 {
					items = append(items, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token,
						Action: action, Reason: reason, Error: w.text(w.texts)})
				}
			}
		}
		if w.shuffle {
			rand.New(rand.NewPCG(w.number, 0)).Shuffle(len(items), reflect.Swapper(items))
		}
		for some := range slices.Chunk(items, api.MaxItems) {
			w.ok(&command.Settle{OpHeader: w.op(), Items: some})
		}
	}
}

func (w *brokenWorker) nack(queue string, times int) {
	w.settle(queue, times, api.ActionNack, api.ReasonMessage)
}

func (w *brokenWorker) stored(queue string) *queue {
	q, _ := w.s.queues.Get(w.queue(queue).Incarnation)
	return q
}

func (w *brokenWorker) last(queue string) (last *message) {
	w.stored(queue).eachUnpacked(func(m message) { last = &m })
	return last
}

func (w *brokenWorker) move(from, to string) {
	c := &command.Amend{OpHeader: w.op(), Queue: from, Action: api.AmendMove, To: to}
	w.stored(from).eachReturned(func(sequence uint64, m message) bool {
		c.Items = append(c.Items, api.AmendItem{Place: sequence, Index: m.index, Position: m.position})
		return true
	})
	w.ok(c)
}

// route gives the dead letters of a queue to the default exchange.
func (w *brokenWorker) route(from, to string) {
	address := routed.Address{Keys: []string{to}, DeadLetter: true}
	data, err := record.Append(address.AppendTo(nil), &record.Message{})
	require.NoError(w.t, err)
	for w.queue(from+api.DeadLetterSuffix).Ready > 0 {
		r := w.s.RoutedLetters(w.queue(from).Incarnation, 0, 64)
		c := &command.Commit{OpHeader: w.op(), Publishes: []command.CommitPublish{{Count: uint32(len(r.Letters))}}}
		for i := range r.Letters {
			c.Settles = append(c.Settles, r.Settle(&r.Letters[i]))
			c.Publishes[0].Records = wire.AppendBytes(c.Publishes[0].Records, data)
		}
		w.ok(c)
	}
}

var withLetterRoute = api.QueueOptions{Rules: api.QueueRules{DeadLetterRoute: api.DeadLetterRoute{Set: true}}}

func TestCountedMemoryOfFailedMessagesIsNearTheHeap(t *testing.T) {
	const messages = 500
	none, brief := func(int) string { return "" }, func(int) string { return "dial tcp 10.0.0.7:5432: connect: connection refused" }
	reject := func(w *brokenWorker) { w.settle("q", 1, api.ActionReject, 0) }
	die := func(w *brokenWorker) { w.nack("q", 10) }
	for _, c := range []struct {
		name       string
		documented float64 // by the figures in docs/operations/storage.md
		text       func(int) string
		options    api.QueueOptions
		fail       func(*brokenWorker)
	}{
		{"one nack", 250, none, api.QueueOptions{}, func(w *brokenWorker) { w.nack("q", 1) }},
		{"hidden by a failed SQS worker", 760, none, api.QueueOptions{}, func(w *brokenWorker) {
			for range messages / 100 {
				var takes []command.Command
				for range 100 {
					takes = append(takes, &command.Take{OpHeader: w.op(), Queue: "q", MaxMessages: 1, QueueLease: true})
				}
				w.do(takes...)
			}
		}},
		{"reject", 370, none, api.QueueOptions{}, reject},
		{"reject with a trace", 1370, stackTrace, api.QueueOptions{}, reject},
		{"ten nacks", 1500, brief, api.QueueOptions{}, die},
		{"equal traces", 11_000, func(int) string { return stackTrace(0) }, api.QueueOptions{}, die},
		{"different traces", 11_000, stackTrace, api.QueueOptions{}, die},
		{"beyond the budget", 620, func(n int) string { return fmt.Sprintf("%01000d", n) }, api.QueueOptions{}, func(w *brokenWorker) {
			w.s.bounds.History = 0
			die(w)
		}},
		{"redriven", 1250, stackTrace, api.QueueOptions{}, func(w *brokenWorker) { reject(w); w.move("q.dlq", "q") }},
		{"forwarded", 1370, stackTrace, api.QueueOptions{DeadLetterTarget: "to"}, func(w *brokenWorker) { reject(w); w.move("q.dlq", "to") }},
		{"routed", 1300, stackTrace, withLetterRoute, func(w *brokenWorker) { reject(w); w.route("q", "to") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newBrokenWorker(t, command.VersionCurrent, historyMax)
			w.text = c.text
			w.create("to", 0, api.QueueOptions{})
			w.create("q", messages, c.options)
			c.fail(w)
			require.Equal(t, w.s.MessageMemory()+w.s.HistoryMemory(), w.s.backlogOf(w.stored("q")).Memory+w.s.backlogOf(w.stored("to")).Memory)
			states := []*state{w.s, copyOf(t, w.s)}
			w.s = nil
			for i, when := range []string{"before a snapshot", "after its load"} {
				counted := float64(states[i].MessageMemory()+states[i].HistoryMemory()) / messages
				states[i].work = work{} // its buffers do not grow with the backlog
				with := heap() - states[i].Bodies().Held()
				states[i] = nil
				taken := float64(with-heap()) / messages
				t.Logf("%s: %.0f B, %.0f B counted", when, taken, counted)
				require.InEpsilon(t, taken, counted, 1.0/3, when)
				require.InEpsilon(t, c.documented, counted, 0.05, when)
			}
			runtime.KeepAlive(states)
		})
	}
}

func TestHistoriesStayWithinTheirBudgetAndLeaveAReserve(t *testing.T) {
	const budget, oneAttempt = 2 << 20, attemptBytes + api.MaxErrorBytes
	w := newBrokenWorker(t, command.VersionCurrent, budget)
	w.create("q", 210, api.QueueOptions{})
	w.nack("q", 9)
	require.Len(t, w.last("q").more.history, 9, "within the budget")
	w.nack("q", 1)
	w.publish("q", 200)
	w.settle("q", 1, api.ActionReject, 0)
	require.InDelta(t, budget, w.s.histories.details, oneAttempt)

	w.publish("q", 1)
	w.nack("q", 10)
	d := w.last("q.dlq").death()
	require.Equal(t, []uint32{10, 10, 9, 1}, []uint32{d.Attempts, d.Failures, d.Forgotten, uint32(len(d.History))})
	require.Regexp(t, `^Traceback .*\n…\nKeyError: \d+\n…$`, d.Error)
	require.Equal(t, d.Error, d.History[0].Error)

	w.create("small", 3, api.QueueOptions{})
	w.nack("small", 10)
	require.Len(t, w.last("small.dlq").death().History, 10, "the reserve")
	for i := range 6 {
		w.create(fmt.Sprint("other", i), 500, api.QueueOptions{})
		w.settle(fmt.Sprint("other", i), 1, api.ActionReject, 0)
	}
	require.Less(t, w.s.histories.details, int64(budget+budget/2))

	w.ok(&command.QueuePurge{OpHeader: w.op(), Queue: "q.dlq"})
	w.publish("q", 1)
	w.nack("q", 10)
	require.Len(t, w.last("q.dlq").death().History, 10, "a purge frees the budget")
}

func TestForwardedLettersDoNotEscapeTheBudget(t *testing.T) {
	const budget = 1 << 20
	for _, o := range []api.QueueOptions{{DeadLetterTarget: "to"}, withLetterRoute} {
		w := newBrokenWorker(t, command.VersionCurrent, budget)
		w.create("to", 0, api.QueueOptions{})
		w.create("q", 0, o)
		for range 15 {
			w.publish("q", 200)
			w.settle("q", 1, api.ActionReject, 0)
			if o.DeadLetterTarget != "" {
				w.move("q.dlq", "to")
			} else {
				w.route("q", "to")
			}
		}
		require.EqualValues(t, 3000, w.queue("to").ForwardedLetters)
		require.InDelta(t, budget, w.s.histories.details, smallDetailBytes)
	}
}

func TestOnlyAFurtherFailureShortensAStoredHistory(t *testing.T) {
	w := newBrokenWorker(t, 7, 1<<20)
	w.create("q", 300, api.QueueOptions{})
	w.nack("q", 10)
	want := w.last("q.dlq").death().History
	require.Len(t, want, 10, "version 7 has no budget")
	w.ok(&command.SetVersion{Version: command.VersionCurrent})
	w.s = copyOf(t, w.s)
	w.move("q.dlq", "q")
	require.Equal(t, want, w.last("q").more.history)

	w.create("small", 1, api.QueueOptions{})
	w.nack("small", 10)
	require.Len(t, w.last("small.dlq").death().History, 10, "old histories do not take the reserve")

	w.s.bounds.History = 0
	w.nack("q", 1)
	w.nack("q.dlq", 3)
	w.move("q.dlq", "small")
	m := w.last("small")
	require.Equal(t, []uint32{14, 14, 12}, []uint32{m.attempts, m.failedAttempts(), m.more.forgotten})
	require.Equal(t, "q", m.more.history[0].Queue, "it decides who may see the error")
}

func TestShortHistoriesChangeNoDelayOrCount(t *testing.T) {
	for _, reason := range []api.Reason{api.ReasonMessage, api.ReasonDownstream, api.ReasonAbandoned, api.ReasonLeft, api.ReasonReleased} {
		run := func(budget int) (seen []any) {
			w := newBrokenWorker(t, command.VersionCurrent, budget)
			w.ok(&command.QueueCreate{OpHeader: w.op(), Queue: "q", Settings: api.QueueSettings{FailureLimit: 30}})
			w.publish("q", 1)
			for range api.MaxHistory + 2 {
				w.settle("q", 1, api.ActionNack, reason)
				m := w.last("q")
				seen = append(seen, m.at, m.failures, m.failedAttempts(), w.stored("q").sequences, w.queue("q"))
				w.lease = m.at.int64()
				w.do()
			}
			return seen
		}
		require.Equal(t, run(historyMax), run(0))
	}
}

func TestShortErrorKeepsTheException(t *testing.T) {
	frames := strings.Repeat("\tat shop.Orders.handle(Orders.java:40)\r\n", 50)
	for text, want := range map[string]string{
		"two\nlines":         "two\nlines",
		stackTrace(7) + "\n": "KeyError: 7\n…",
		api.ShortenError("java.io.IOException: closed\r\n" + frames):     "java.io.IOException: closed\n…",
		"panic: no order\n\ngoroutine 1 [running]:\nmain.f()\n" + frames: "panic: no order\n…",
		"Error: no order\n" + frames + "}\n\nNode.js v22.1.0":            "Error: no order\n…",
		"a" + strings.Repeat("ü", 200) + "z":                             "a" + strings.Repeat("ü", 62) + "…" + strings.Repeat("ü", 62) + "z",
	} {
		require.Equal(t, want, shortError(8, text))
	}
}

func TestShortErrorAlsoKeepsTheStartFromVersion9(t *testing.T) {
	java := strings.Repeat("\r\n\tat shop.Orders.handle(Orders.java:40)", 10)
	php := "\nStack trace:\n" + strings.Repeat("#0 /app/Handler.php(77): handle()\n", 11) + "#11 {main}"
	for text, start := range map[string]string{
		"PaymentException: down" + php:                                "PaymentException: down\nStack trace:\n…\n",
		strings.Repeat("ü", 200) + php:                                strings.Repeat("ü", 118) + "\n…\n",
		"OrderException" + java + "\r\nCaused by: IOException" + java: "OrderException\n…\n",
		"OrderException" + java:                                       "",
		stackTrace(7):                                                 "Traceback (most recent call last):\n…\n",
		stackTrace(7) + strings.Repeat("x", 240):                      "",
		stackTrace(7) + strings.Repeat("x", 300):                      "",
	} {
		short := shortError(9, text)
		require.Equal(t, start+shortError(8, text), short)
		require.LessOrEqual(t, len(short), shortErrorBytes)
	}
}
