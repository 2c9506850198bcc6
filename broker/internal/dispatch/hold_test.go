package dispatch

import (
	"testing"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
)

// steppingDown is a group whose runner waits for the state with the dispatcher's mutex, whenever the state is read.
type steppingDown struct {
	Group
	d *Dispatcher
}

func (g *steppingDown) ID() uint32 { return 0 }

func (g *steppingDown) View(f func(fsm.View)) {
	g.d.mu.Lock()
	defer g.d.mu.Unlock()
	f(withoutQueues{})
}

type withoutQueues struct{ fsm.View }

func (withoutQueues) HeldTarget([]command.CommitPublish, fsm.HoldRule) (fsm.HeldQueue, uint32) {
	return fsm.HeldQueue{}, 0
}

func (withoutQueues) HeldForLetters([]uint64, fsm.HoldRule) fsm.HeldQueue { return fsm.HeldQueue{} }

func TestHoldsDoNotDeadlockALeaderThatStepsDown(t *testing.T) {
	g := new(steppingDown)
	d := newDispatcher(NewNode(t.Context(), Options{BacklogLimit: 1000, Now: func() int64 { return 0 }}), g, GroupOptions{Alarms: func() Alarms { return 0 }})
	g.d, d.route = d, Leads
	d.setMemory(memory{overhead: 1050})
	done := make(chan struct{})
	go func() {
		defer close(done)
		d.holdRefusal(&command.Publish{})
		holds := d.LetterHolds()
		g.View(func(s fsm.View) { holds(s, "q.dlq", 1) })
	}()
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Fatal("the dispatcher's mutex was locked inside a View")
	}
}
