//go:build invariants

package fsm

import (
	"errors"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
)

// An invariant that a command breaks is found right after it, even if a later command of
// the entry would repair it. Invariants that hold only between entries are not checked
// there.
func TestInvariantsAfterEveryCommand(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 1})
	if a := d.do(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: testRecords(1, 4)}, &command.Checkpoint{}); len(a.Effects) != 1 {
		t.Fatalf("%d effects", len(a.Effects))
	}
	d.s.queueNamed("q").sequences--
	_, err := d.s.Apply(d.s.Index()+1, entryOf(command.Clock{}, &command.Checkpoint{}, &command.QueueDelete{OpHeader: d.op(), Queue: "q"}))
	if !errors.Is(err, ErrBroken) || errors.Is(err, command.ErrEntry) || !strings.Contains(err.Error(), "after 1 commands") {
		t.Errorf("%v", err)
	}
}
