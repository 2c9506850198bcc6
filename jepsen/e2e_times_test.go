//go:build linux && e2e

package jepsen

import (
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// times records when the messages of a queue are due, to become ready or to expire,
// and when they were seen. This test's clock cannot bound how late that happens,
// because the machine may be slow and the cluster without a leader: a message
// becomes due with the first log entry after its time. A message that was published
// later and is visible proves that there was such an entry.
type times struct {
	lost    time.Duration // how much time the steady clock may lose while a message waits
	mu      sync.Mutex
	sent    map[string]*timed
	waiting map[client.MessageID]*timed // confirmed messages with a due time that are not known to be gone
	newest  time.Time                   // start of the latest confirmed publish
	crossed int                         // messages published before a leader died, and due after it
	wrong   []string
}

// timed is a message and the time when it is due.
type timed struct {
	text   string
	began  time.Time     // start of the publish
	wait   time.Duration // from the publish until the message is due; 0: it is ready at once, or never expires
	fixed  bool          // due at began + wait; otherwise wait counts from the time of the log entry, which is no earlier than began
	deaths int           // leaders that had died when it was published

	from, to time.Time // earliest and latest due time; to is zero until the publish is confirmed
}

// arrival is a delivery of a message to a consumer. The consumer settled the message
// before it no earlier than asked.
type arrival struct {
	text      string
	asked, at time.Time
}

func newTimes(lost time.Duration) *times {
	return &times{lost: lost, sent: map[string]*timed{}, waiting: map[client.MessageID]*timed{}}
}

// publishes records a message before it is published.
func (x *times) publishes(m *timed) {
	x.mu.Lock()
	defer x.mu.Unlock()
	m.from = m.began.Add(m.wait - timedStep)
	x.sent[m.text] = m
}

// confirmed records the ID of a message after its publish was confirmed.
func (x *times) confirmed(m *timed, id client.MessageID, at time.Time) {
	x.mu.Lock()
	defer x.mu.Unlock()
	due := at.Add(m.wait)
	if m.fixed {
		due = at
		if then := m.began.Add(m.wait); then.After(at) {
			due = then
		}
	}
	m.to = due.Add(timedStep)
	if m.wait > 0 {
		x.waiting[id] = m
	}
	if m.began.After(x.newest) {
		x.newest = m.began
	}
}

// came records a delivery, with the number of leaders that had died before it.
func (x *times) came(text string, deaths int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if m := x.sent[text]; m != nil && m.wait > 0 && m.deaths < deaths {
		x.crossed++
	}
}

func (x *times) crossings() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.crossed
}

// latest returns the latest time at which a message is due.
func (x *times) latest(m *timed) time.Time {
	if m.fixed {
		return m.to
	}
	return m.to.Add(x.lost)
}

// wronglyTimed returns the messages that were delivered too early or too late. Messages
// become ready in the order of their times. So a message is too late if it is delivered
// after one that was published when the first was already due.
func (x *times) wronglyTimed(came []arrival) (wrong []string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	var newest time.Time
	for _, a := range came {
		m := x.sent[a.text]
		if m == nil {
			continue // its publish failed, or it is unknown: the ledger finds that
		}
		if early := m.from.Sub(a.at); early > 0 {
			wrong = append(wrong, fmt.Sprintf("%s was delivered %v too early", a.text, early))
		}
		if late := newest.Sub(x.latest(m)); late >= 0 {
			wrong = append(wrong, fmt.Sprintf("%s was delivered after a message that was published %v after it was due", a.text, late))
		}
		if m.wait == 0 && m.began.After(newest) {
			newest = m.began
		}
	}
	return wrong
}

// lateDeliveries returns the messages that were delivered after they had expired.
// The consumer holds one message at a time, so each is delivered after the message
// before it was settled.
func (x *times) lateDeliveries(came []arrival) (wrong []string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, a := range came {
		if m := x.sent[a.text]; m != nil {
			if late := a.asked.Sub(x.latest(m)); late >= 0 {
				wrong = append(wrong, fmt.Sprintf("%s was delivered %v after it had expired", a.text, late))
			}
		}
	}
	return wrong
}

// look browses the queue, and checks the messages that are there and those that are
// missing. It checks only messages that were confirmed before. Leased messages do
// not expire. With taken, consumers may have removed missing messages before they
// expired.
func (x *times) look(taken bool, deaths func() int, browse func() (map[client.MessageID]client.MessageState, error)) error {
	x.mu.Lock()
	waiting, newest := maps.Clone(x.waiting), x.newest
	x.mu.Unlock()
	there, err := browse()
	if err != nil {
		return err
	}
	over, died := time.Now(), deaths()
	x.mu.Lock()
	defer x.mu.Unlock()
	for id, m := range waiting {
		if state, is := there[id]; is {
			if late := newest.Sub(x.latest(m)); late >= 0 && state != client.Leased {
				x.wrong = append(x.wrong, fmt.Sprintf("%s is there, %s, beside one that was published %v after it expired", m.text, state, late))
			}
			continue
		}
		delete(x.waiting, id)
		if early := m.from.Sub(over); early > 0 && !taken {
			x.wrong = append(x.wrong, fmt.Sprintf("%s was gone %v before it expired", m.text, early))
		}
		if m.deaths < died {
			x.crossed++
		}
	}
	return nil
}

// wronglyExpired returns the dead letters that were dead-lettered before they expired, or
// for another reason.
func (x *times) wronglyExpired(dead []client.BrowsedMessage) (wrong []string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, d := range dead {
		text := string(d.Message.Body)
		if d.Death.Reason != "expired" {
			wrong = append(wrong, text+" was dead-lettered, reason "+d.Death.Reason)
		} else if m := x.sent[text]; m != nil && d.Death.At.Before(m.from) {
			wrong = append(wrong, fmt.Sprintf("%s was dead-lettered %v before it expired", text, m.from.Sub(d.Death.At)))
		}
	}
	return wrong
}

// seen returns the problems that look has found.
func (x *times) seen() []string {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.wrong
}

// late returns the longest time by which a delayed message was late.
func (x *times) late(came []arrival) (most time.Duration) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, a := range came {
		if m := x.sent[a.text]; m != nil && m.wait > 0 {
			most = max(most, a.at.Sub(m.from))
		}
	}
	return most
}

func TestTimesFindEarlyAndLateMessages(t *testing.T) {
	now := time.Now()
	at := func(d time.Duration) time.Time { return now.Add(d) }
	x := newTimes(0)
	for i, m := range []*timed{
		{text: "delayed", wait: time.Hour},
		{text: "fixed", wait: time.Hour, fixed: true},
		{text: "past", wait: time.Millisecond, fixed: true},
		{text: "plain"},
		{text: "newest", began: at(2 * time.Hour)},
	} {
		if m.began.IsZero() {
			m.began = now
		}
		x.publishes(m)
		x.confirmed(m, client.MessageID{Index: uint64(i)}, m.began.Add(time.Second))
	}
	hour, step := time.Hour, timedStep
	come := func(at time.Time, text string) arrival { return arrival{text: text, at: at, asked: at} }
	require.Empty(t, x.wronglyTimed([]arrival{come(at(0), "plain"), come(at(0), "past"), come(at(hour-step), "fixed"),
		come(at(hour-step), "delayed"), come(at(2*hour), "newest")}))
	require.Equal(t, []string{"delayed was delivered 1ns too early", "fixed was delivered 1ns too early"},
		x.wronglyTimed([]arrival{come(at(hour-step-1), "delayed"), come(at(hour-step-1), "fixed")}))
	late := []arrival{come(at(2*hour), "newest"), come(at(2*hour), "delayed"), come(at(2*hour), "fixed"), come(at(2*hour), "past")}
	require.Equal(t, []string{
		"delayed was delivered after a message that was published 59m58.999s after it was due",
		"fixed was delivered after a message that was published 59m59.999s after it was due",
		"past was delivered after a message that was published 1h59m58.999s after it was due",
	}, x.wronglyTimed(late))
	require.Equal(t, hour+step, x.late(late[:2]))

	require.Empty(t, x.lateDeliveries([]arrival{come(at(hour+time.Second+step-1), "delayed")}))
	require.Equal(t, []string{"delayed was delivered 0s after it had expired"},
		x.lateDeliveries([]arrival{come(at(hour+time.Second+step), "delayed")}))

	dead := func(reason string, d time.Duration) []client.BrowsedMessage {
		return []client.BrowsedMessage{{Death: &client.Death{Reason: reason, At: at(d)}, Message: &client.Message{Body: []byte("delayed")}}}
	}
	require.Empty(t, x.wronglyExpired(dead("expired", hour-step)))
	require.Equal(t, []string{"delayed was dead-lettered 1ns before it expired"}, x.wronglyExpired(dead("expired", hour-step-1)))
	require.Equal(t, []string{"delayed was dead-lettered, reason overflow"}, x.wronglyExpired(dead("overflow", hour)))
}

func TestTimesCheckTheStateOfWaitingMessages(t *testing.T) {
	now := time.Now()
	x := newTimes(0)
	wait := func(i int, text string, began, wait time.Duration, deaths int) {
		m := &timed{text: text, began: now.Add(began), wait: wait, deaths: deaths}
		x.publishes(m)
		x.confirmed(m, client.MessageID{Index: uint64(i)}, m.began)
	}
	wait(0, "over", -time.Hour, time.Minute, 1)
	wait(1, "coming", -time.Hour, 2*time.Hour, 2)
	look := func(taken bool, there map[client.MessageID]client.MessageState) []string {
		x.wrong = nil
		require.NoError(t, x.look(taken, func() int { return 2 }, func() (map[client.MessageID]client.MessageState, error) { return there, nil }))
		return x.seen()
	}
	both := map[client.MessageID]client.MessageState{{Index: 0}: client.Ready, {Index: 1}: client.Scheduled}
	require.Empty(t, look(false, both), "nothing was published since it expired")
	wait(2, "plain", 0, 0, 2)
	require.Equal(t, []string{"over is there, ready, beside one that was published 58m59.999s after it expired"}, look(false, both))
	both[client.MessageID{Index: 0}] = client.Leased
	require.Empty(t, look(false, both))
	require.Zero(t, x.crossings())
	delete(both, client.MessageID{Index: 0})
	require.Empty(t, look(false, both))
	require.Equal(t, 1, x.crossings())
	before := len(x.waiting)
	require.Empty(t, look(true, nil))
	require.Equal(t, before-1, len(x.waiting))
	wait(1, "coming", 0, time.Hour, 2)
	require.Len(t, look(false, nil), 1)
}
