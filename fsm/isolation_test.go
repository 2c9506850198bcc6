package fsm

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// workers are consumers in their own sessions, whose jobs all take a second.
type workers struct {
	t        *testing.T
	r        *script
	sessions int
	running  map[api.SessionID][]api.SettleItem
	done     map[api.SessionID]int // in the last second
}

const jobsAtOnce = 50

func newWorkers(t *testing.T, settings string, jobs int) *workers {
	w := &workers{t: t, r: newScript(t), running: map[api.SessionID][]api.SettleItem{}}
	w.do("version 3", "open p", "attach p", "create p q "+settings, "publish p q count="+strconv.Itoa(jobs))
	return w
}

func (w *workers) do(lines ...string) {
	var commands []command.Command
	for _, line := range lines {
		commands = append(commands, w.r.parse(line))
	}
	w.apply(commands...)
}

func (w *workers) apply(commands ...command.Command) {
	s, now := w.r.s, w.r.lease
	h := command.EntryHeader{Version: command.VersionCurrent, Clock: command.Clock{WallMillis: now, LeaseMillis: now, SteadyMillis: now}}
	a, err := s.Apply(s.Index()+1, entryAt(&h, commands))
	require.NoError(w.t, err)
	require.NoError(w.t, s.Check())
	for _, r := range a.Results {
		require.Equal(w.t, api.CodeOK, r.Code, r.Detail)
	}
	for _, e := range a.Effects {
		w.running[e.Session] = append(w.running[e.Session], api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionAck})
	}
}

func (w *workers) start() (name string) {
	w.sessions++
	name = "s" + strconv.Itoa(w.sessions)
	w.do("open "+name, "attach "+name, fmt.Sprintf("consume %s 1 q credit=%d handlers=%d", name, jobsAtOnce, jobsAtOnce))
	return name
}

func (w *workers) kill(name string) {
	delete(w.running, sessionID(name))
	w.do("detach " + name)
}

// second lets a second pass. The workers ack their jobs one by one, so that a worker with a backlog is
// never idle by itself.
func (w *workers) second() {
	w.r.lease += 1000
	ended := w.running
	w.running, w.done = map[api.SessionID][]api.SettleItem{}, map[api.SessionID]int{}
	w.apply()
	for i := 1; i <= w.sessions; i++ {
		name := "s" + strconv.Itoa(i)
		for _, it := range ended[sessionID(name)] {
			w.do(fmt.Sprintf("ack %s %d-%d-%d", name, it.Incarnation, it.Place, it.Token))
			w.done[sessionID(name)]++
		}
	}
}

// A worker with 50 jobs is killed and started again. With the default settings no worker slows down.
// If its jobs have only one attempt left, they occupy one worker, and the other goes on.
func TestOneCrashDoesNotSlowTheOtherWorkers(t *testing.T) {
	for _, tc := range []struct {
		settings string
		least    int // jobs in each second
	}{{"", 2 * jobsAtOnce}, {"failures=2", jobsAtOnce}} {
		w := newWorkers(t, tc.settings, 1000)
		killed := w.start()
		w.start()
		w.second()
		w.kill(killed)
		w.start()
		for second := range 12 {
			w.do("publish p q count=100")
			w.second()
			done := 0
			for _, n := range w.done {
				done += n
			}
			require.GreaterOrEqual(t, done, tc.least, "%q: jobs in second %d", tc.settings, second)
		}
		if first := messagesOf(w.r.s, "q")[0]; first.Failures > 0 {
			require.Greater(t, first.Place, uint64(2*jobsAtOnce+2), "the jobs of the killed worker do not wait for the whole backlog")
		}
	}
}

// Reservations of version 2 get an end when the version is raised.
func TestRaisedVersionEndsOldReservations(t *testing.T) {
	r := newScript(t)
	r.block("at 1000\nversion 2\nopen s1\nopen s2\nattach s1\nattach s2\ncreate s1 q retry=immediate\nconsume s1 1 q\npublish s1 q")
	r.block("detach s1\nconsume s2 1 q\npublish s2 q")
	r.block("at 6000")
	require.NotContains(t, r.block("at 20000\npublish s2 q"), "deliver", "version 2 has no end")
	require.NotContains(t, r.block("version 3"), "deliver")
	require.Contains(t, r.block("at 25000"), "deliver s2/1@n1 e1 sequence=1-3")
}

// A queue sets a bounded number of suspects aside. The next one holds back the queue, so that a consumer
// becomes idle.
func TestSuspectsThatAreSetAsideAreBounded(t *testing.T) {
	r := newScript(t)
	r.block("bounds suspects=1\nat 1000\nversion 3\nopen s1\nopen s2\nattach s1\nattach s2\ncreate s1 q failures=2 retry=immediate\n" +
		"consume s1 1 q handlers=2\npublish s1 q count=2")
	r.block("detach s1\nconsume s2 1 q\npublish s2 q")
	r.block("at 6000")
	require.NotContains(t, r.block("at 20000\npublish s2 q"), "deliver")
	require.EqualValues(t, 1, r.s.queueNamed("q").reservedCount())
	require.Contains(t, r.block("ack s2 1-3-3"), "sequence=1-1")
	require.Contains(t, r.block("ack s2 1-1-4"), "sequence=1-2")
	require.Contains(t, r.block("ack s2 1-2-5"), "sequence=1-4")
}
