package client

import (
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
)

var sharedSession = WithSession([16]byte{1}, [16]byte{2})

// holdsSession reports whether a Conn can publish in both shards. Otherwise it must be fenced.
func holdsSession(t *testing.T, conn *Conn) bool {
	t.Helper()
	err := errors.Join(errorOf(conn.Publish(t.Context(), "q", Message{})), errorOf(conn.Publish(t.Context(), invoices, Message{})))
	if err != nil {
		failWith(t, err, ErrFenced)
	}
	return err == nil
}

func TestOneOfTwoSimultaneousTakeoversSurvives(t *testing.T) {
	for range 50 {
		synctest.Test(t, func(t *testing.T) {
			s, _ := withBilling(t)
			first := s.connect(sharedSession)
			holdsSession(t, first)
			first.Close()
			s.setHook(func(fc *fakeConn, f transport.Frame) bool {
				if f.Op == transport.OpAttach {
					time.AfterFunc(rand.N(10*time.Millisecond), func() { s.take(fc, f) })
					return true
				}
				return s.take(fc, f)
			})
			a, b := s.connect(sharedSession), s.connect(sharedSession)
			defer a.Close()
			defer b.Close()
			time.Sleep(second)
			if holds := holdsSession(t, a); holds == holdsSession(t, b) {
				t.Fatalf("both hold the session: %v", holds)
			}
		})
	}
}

func TestPendingTakeoverDoesNotFenceALaterOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		var slow atomic.Pointer[fakeConn]
		b.setHook(func(fc *fakeConn, f transport.Frame) bool { // the first link to billing waits for 2 s
			if slow.CompareAndSwap(nil, fc) {
				time.AfterFunc(2*second, func() { fc.take(f) })
				return true
			}
			return false
		})
		old := s.connect(sharedSession)
		defer old.Close()
		time.Sleep(second)
		successor := s.connect(sharedSession)
		defer successor.Close()
		time.Sleep(5 * second)
		if !holdsSession(t, successor) || holdsSession(t, old) {
			t.Error("the later process has lost")
		}
	})
}

func TestHolderLearnsOfAnExpiryAlthoughAFormerHolderHasReopened(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		old := s.connect()
		defer old.Close()
		publishTo(t, old, invoices, "a")
		holder := s.connect(WithSession(old.Session()))
		defer holder.Close()
		succeed(t, errorOf(holder.Consume(t.Context(), invoices, new(gather).handle)))
		b.expire()
		failWith(t, errorOf(old.Publish(t.Context(), invoices, Message{})), ErrSessionExpired)
		for range 5 { // more operations than the holder has made
			publishTo(t, old, invoices, "b")
		}
		s.cut("n2")
		time.Sleep(20 * second)
		if n := len(b.view().consumes); n != 2 {
			t.Errorf("the consumer was attached %d times", n)
		}
		if !holdsSession(t, holder) || holdsSession(t, old) {
			t.Error("the former holder has won")
		}
	})
}
