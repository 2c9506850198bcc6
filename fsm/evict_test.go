package fsm

import (
	"fmt"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// TestDetachedSessionsMakeRoom: when the group has the most sessions that are possible, a
// new one replaces the session without consumers that has been detached longest.
func TestDetachedSessionsMakeRoom(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: 2})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	attach := func(name string) {
		d.lease++
		d.do(&command.Open{Session: sessionID(name)}, &command.Attach{Session: sessionID(name), Epoch: 1, Node: "m"})
	}
	head := func(name string) command.OpHeader {
		return command.OpHeader{Session: sessionID(name), Epoch: 1, Number: 1}
	}
	attach("consumer")
	d.ok(&command.Consume{OpHeader: head("consumer"), Queue: "q", Consumer: 1})
	attach("unanswered")
	d.ok(&command.QueuePause{OpHeader: head("unanswered"), Queue: "q"})
	attach("first")
	attach("second")
	for _, name := range []string{"consumer", "unanswered", "first", "second"} {
		d.lease++
		d.do(&command.Detach{Session: sessionID(name), Epoch: 1, Node: "m", Cause: command.DetachConnection})
	}
	d.lease++
	d.many(api.MaxSessions-5, func(i int) command.Command { return &command.Open{Session: sessionID(fmt.Sprint(i))} })
	gone := func(name string) bool { _, ok := d.s.Session(sessionID(name)); return !ok }
	for i, want := range []string{"first", "second", "0"} {
		d.lease++
		if r := d.do(&command.Open{Session: sessionID(fmt.Sprint("new", i))}).Results[0]; r.Code != api.CodeOK || !gone(want) {
			t.Fatalf("%+v, %s is gone: %v", r, want, gone(want))
		}
	}
	if gone("consumer") || gone("unanswered") || gone("1") || d.s.Sessions().Sessions != api.MaxSessions {
		t.Fatalf("others went: %+v", d.s.Sessions())
	}
}

// An AMQP connection that has lost the answers to its Open and its first operation repeats both.
func TestTiedSessionKeepsItsFirstResult(t *testing.T) {
	for version, want := range map[command.Version]bool{7: true, 8: false} {
		d, id := newDriver(t), sessionID("page")
		d.do(&command.SetVersion{Version: version})
		d.do(&command.Open{Session: id}, &command.Attach{Session: id, Connection: 1, Epoch: 1, Node: "m", Boot: 7})
		d.ok(&command.QueueCreate{OpHeader: command.OpHeader{Session: id, Connection: 1, Epoch: 1, Number: 1}, Queue: "q"})
		d.do(&command.Detach{Session: id, Connection: 1, Epoch: 1, Node: "m", Cause: command.DetachNodeLost})
		if got := copyOf(t, d.s).evict(func(*session) bool { return true }); got != want {
			t.Errorf("version %d: evicted: %v", version, got)
		}
	}
}

// TestQueueWithDetachedConsumersIsUnused: a killed consumer prevents the deletion of its
// queue only while it still has leases.
func TestQueueWithDetachedConsumersIsUnused(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: 2}, &command.Open{Session: sessionID("killed")}, &command.Attach{Session: sessionID("killed"), Epoch: 1, Node: "m"})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.ok(&command.Consume{OpHeader: command.OpHeader{Session: sessionID("killed"), Epoch: 1, Number: 1}, Queue: "q", Consumer: 1})
	d.publish("q", 1)
	unused := func(want api.Code) {
		t.Helper()
		if r := d.do(&command.QueueDelete{OpHeader: d.op(), Queue: "q", IfUnused: true}).Results[0]; r.Code != want {
			t.Fatalf("%+v, want %d", r, want)
		}
	}
	unused(api.CodeInUse)
	d.do(&command.Detach{Session: sessionID("killed"), Epoch: 1, Node: "m", Cause: command.DetachConnection})
	unused(api.CodeInUse)
	d.lease += api.GraceConnectionMillis
	d.do()
	unused(api.CodeOK)
}

// TestDetachedConsumersAreCounted: a queue has the right number of detached consumers after
// every change, and after a restore.
func TestDetachedConsumersAreCounted(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	counts := func(all, detached uint32) {
		t.Helper()
		for _, s := range []*state{d.s, copyOf(t, d.s)} {
			if q, _ := s.Queue("q"); q.Consumers != all || q.ConsumersDetached != detached {
				t.Errorf("%d consumers, %d detached; want %d, %d", q.Consumers, q.ConsumersDetached, all, detached)
			}
		}
	}
	head := func(name string, n uint64) command.OpHeader {
		return command.OpHeader{Session: sessionID(name), Epoch: 1, Number: n}
	}
	for _, name := range []string{"a", "b"} {
		d.do(&command.Open{Session: sessionID(name)}, &command.Attach{Session: sessionID(name), Epoch: 1, Node: "m"})
		d.ok(&command.Consume{OpHeader: head(name, 1), Queue: "q", Consumer: 1})
	}
	d.publish("q", 1)
	counts(2, 0)
	d.ok(&command.Cancel{OpHeader: head("a", 2), Consumer: 1}) // it holds a message, and is connected
	counts(2, 0)
	d.do(&command.Detach{Session: sessionID("a"), Epoch: 1, Node: "m", Cause: command.DetachConnection})
	d.do(&command.Detach{Session: sessionID("b"), Epoch: 1, Node: "m", Cause: command.DetachConnection})
	counts(2, 2)
	d.ok(&command.Attach{Session: sessionID("b"), Epoch: 1, Node: "m"})
	counts(2, 1)
	d.do(&command.Detach{Session: sessionID("b"), Epoch: 1, Node: "m", Cause: command.DetachConnection}, &command.End{Session: sessionID("a"), Epoch: 1})
	counts(1, 1)
	d.do(&command.End{Session: sessionID("b"), Epoch: 1})
	counts(0, 0)
}

// TestSubscribeSaysWhatIsDifferent: each conflict has its own cause.
func TestSubscribeSaysWhatIsDifferent(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: 2})
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "other"})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "plain"})
	d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "s", Filter: ">"})
	for _, c := range []struct {
		sub  command.Subscribe
		want api.Cause
	}{
		{command.Subscribe{Topic: "t", Queue: "s", Filter: ">", Settings: api.QueueSettings{MaxMessages: 5}}, api.CauseSettings},
		{command.Subscribe{Topic: "t", Queue: "s", Filter: "a"}, api.CauseFilter},
		{command.Subscribe{Topic: "other", Queue: "s", Filter: ">"}, api.CauseOtherTopic},
		{command.Subscribe{Topic: "t", Queue: "plain", Filter: ">"}, api.CausePlainQueue},
	} {
		c.sub.OpHeader = d.op()
		if r := d.do(&c.sub).Results[0]; r.Code != api.CodeConflict || r.Cause != c.want || r.Detail == "" {
			t.Errorf("%+v, want cause %d", r, c.want)
		}
	}
	d.many(api.MaxSubscriptions-1, func(i int) command.Command {
		return &command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: fmt.Sprint("s", i), Filter: ">"}
	})
	if r := d.do(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "last", Filter: ">"}).Results[0]; r.Code != api.CodeTooLarge || r.RetryAfterMs != 0 {
		t.Errorf("one too many: %+v, want a refusal without retry", r)
	}
}
