package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// TestRetryIsOnTime: a message is delivered again when its delay is over, by an entry
// without commands. There are no such entries while nothing is due.
func TestRetryIsOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newLeading(t, "a")
		b := startBroker(t, "a", g, nil)
		c := attached(t, b, 1)
		c.create("q")
		c.consume("q", 1)
		c.wantCode(c.publish("q", "x"), api.CodeOK)
		s := transport.Settle{OpHeader: c.header(), Items: settlesOf(api.ActionNack, c.delivery())}
		s.Items[0].Reason, s.Items[0].DelayMs = api.ReasonMessage, 3500
		began := time.Now()
		c.wantCode(c.send(transport.OpSettle, s), api.CodeOK)
		_, before := g.counted()
		d := c.delivery()
		if took := time.Since(began); took < 3500*time.Millisecond || took > 3520*time.Millisecond {
			t.Fatalf("back after %v", took)
		}
		_, after := g.counted()
		if after-before != 1 {
			t.Fatalf("%d entries for one message that is due", after-before)
		}
		c.wantCode(c.settle(api.ActionAck, d), api.CodeOK)
		time.Sleep(2 * time.Minute) // until the end of the lease is no longer checked
		_, before = g.counted()
		time.Sleep(time.Hour)
		if _, after = g.counted(); after != before {
			t.Fatalf("%d entries while nothing waits", after-before)
		}
		c.close()
	})
}

// Machine version 1 has stored delays by the wall clock.
func TestDelayOfTheFirstVersionIsOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, began := newOldData(t, command.VersionFirst), time.Now()
		old.create("q", api.QueueSettings{}, api.QueueOptions{})
		later := appendRecord(nil, &record.Message{DelayMillis: uint64(time.Hour.Milliseconds()), Body: []byte("later")})
		old.apply(&command.Publish{OpHeader: old.header(), Queue: "q", Count: 1, Records: later})
		g := old.upgrade()
		c := attached(t, startBroker(t, "a", g, nil), 1)
		c.consume("q", 1)
		synctest.Wait()
		_, before := g.counted()
		time.Sleep(time.Hour - testWait/2)
		if _, after := g.counted(); after != before {
			t.Fatalf("%d entries before anything is due", after-before)
		}
		c.delivery()
		if took := time.Since(began); took < time.Hour || took > time.Hour+20*time.Millisecond {
			t.Fatalf("there after %v", took)
		}
		if _, after := g.counted(); after != before+1 {
			t.Fatalf("%d entries for one message that is due", after-before)
		}
		c.close()
	})
}

// TestDelayIsOnTimeWithoutTheWallClock: a delayed message is delivered on time by the
// steady clock.
func TestDelayIsOnTimeWithoutTheWallClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newLeading(t, "a")
		b := startBroker(t, "a", g, nil)
		c := attached(t, b, 1)
		c.create("q")
		c.consume("q", 1)
		r, err := record.Append(nil, &record.Message{DelayMillis: 90_000, Body: []byte("later")})
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		c.wantCode(c.send(transport.OpPublish, transport.Publish{
			OpHeader: c.header(), Queue: "q", Count: 1, Records: wire.AppendBytes(nil, r),
		}), api.CodeOK)
		g.ahead.Store(time.Hour.Milliseconds())
		time.Sleep(90*time.Second - testWait/2)
		c.delivery()
		if took := time.Since(began); took < 90*time.Second || took > 90*time.Second+20*time.Millisecond {
			t.Fatalf("there after %v", took)
		}
		c.close()
	})
}
