package raftio

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/internal/slowdisk"
)

// pausingLog is a log store whose writes take some time.
type pausingLog struct {
	raft.LogStore
	pause time.Duration
}

func (l *pausingLog) StoreLogs([]*raft.Log) error {
	time.Sleep(l.pause)
	return nil
}

func TestPeriodHasAFastAndTheMedianWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &pausingLog{}
		l := &timedLog{LogStore: store, onWrite: func(time.Duration) {}}
		for i := 1; i <= 100; i++ { // 5,050 ms in all
			store.pause = time.Duration(i) * time.Millisecond
			if err := l.StoreLog(&raft.Log{Index: uint64(i), Data: make([]byte, i)}); err != nil {
				t.Fatal(err)
			}
		}
		want := slowdisk.Period{
			First: 1, Last: 100,
			Fast:   slowdisk.Write{Took: 11 * time.Millisecond, Bytes: 11},
			Median: slowdisk.Write{Took: 51 * time.Millisecond, Bytes: 51},
		}
		if l.last != want {
			t.Errorf("got %+v, want %+v", l.last, want)
		}
	})
}

// A log counts as slow when most writes within some seconds are slow, until writes
// have been fast for a minute. Single slow writes and times without writes change
// nothing.
func TestSlowLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &pausingLog{}
		l := &timedLog{LogStore: store, onWrite: func(time.Duration) {}}
		write := func(n int, pause, every time.Duration) {
			store.pause = pause
			for range n {
				if err := l.StoreLog(&raft.Log{}); err != nil {
					t.Fatal(err)
				}
				time.Sleep(every)
			}
		}
		want := func(slow bool, after string) {
			t.Helper()
			if l.slow != slow {
				t.Errorf("%s: slow is %v, median %v", after, l.slow, l.last.Median.Took)
			}
		}
		write(10_000, time.Millisecond, 0)
		write(5, 900*time.Millisecond, 0)
		write(5000, time.Millisecond, 0)
		want(false, "some slow writes among fast ones")
		write(100, 150*time.Millisecond, 0)
		want(false, "writes of 150 ms")

		write(50, 250*time.Millisecond, 0)
		want(true, "writes of 250 ms")
		time.Sleep(time.Hour)
		want(true, "no writes")
		write(1000, 150*time.Millisecond, 0)
		want(true, "writes that are still not fast")
		write(50, 250*time.Millisecond, 0)
		write(30_000, time.Millisecond, 0)
		want(true, "half a minute of fast writes")
		write(40_000, time.Millisecond, 0)
		want(false, "a minute of fast writes")

		write(10, 300*time.Millisecond, 10*time.Second)
		want(true, "few writes, all of them slow")
		write(20, time.Millisecond, 10*time.Second)
		want(false, "few writes, all of them fast")
		write(10, 5*time.Second, 0)
		want(true, "a disk that nearly hangs")
	})
}
