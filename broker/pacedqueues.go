package broker

import (
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// While failures, leases and dead letters fill the memory, the dispatcher slows queues: it paces them, or lets their
// trims wait (dispatch/pace.go). That can be thousands of queues with one cause. This file has the texts
// that name the cause.

const trimText = "its old messages become dead letters when there is room"

func pacedText(millis uint32) string {
	return fmt.Sprintf("workers get one untried message for each ack, and without acks one every %v", time.Duration(millis)*time.Millisecond)
}

// slowedKind returns api.HeldQueue.Slowed. It is "" for a queue that is held for another cause, which needs its own line.
func slowedKind(h dispatch.HeldQueue) string {
	switch {
	case h.Cause != api.CauseMemory || h.ForIDs || h.Backlog.LeakOf > 0:
	case h.PacedMillis != 0:
		return api.ExplainPaced
	case h.WaitsToTrim:
		return api.ExplainReadyLimit
	}
	return ""
}

// slowedLike returns the number of other queues that are slowed in the same way as h.
func slowedLike(h dispatch.HeldQueue, all []dispatch.HeldQueue) (others uint32) {
	kind := slowedKind(h)
	for _, other := range all {
		if kind != "" && other.ID != h.ID && slowedKind(other) == kind {
			others++
		}
	}
	return others
}

// slowedDetail returns the sentences that follow detail.
func (r *heldReport) slowedDetail() (text string) {
	if r.PacedMillis != 0 {
		text = " It is paced to save memory: " + pacedText(r.PacedMillis) + "."
	}
	if r.WaitsToTrim {
		text += " It stays above its length limit to save memory: " + trimText + "."
	}
	return text
}

// slowedRemedies returns the ways out for a slowed queue. More consumers would only fail more.
func (r *heldReport) slowedRemedies() []api.Remedy {
	all := []api.Remedy{r.slowedRemedy()}
	// The jobs themselves may be bad. But the letters of one queue among many would hardly free any memory.
	if !r.mostlyLetters || (r.OnlySlowed && r.others >= purgedPart) {
		return append(all, api.Remedy{Text: "Or raise --memory-limit on all nodes."})
	}
	held := *r
	held.Slowed = fsm.Slowed{}
	for _, way := range held.remedies() {
		if way.Command == all[0].Command {
			way.Command = ""
		}
		all = append(all, way)
	}
	return all
}

// slowedRemedy returns the remedy that removes the cause.
func (r *heldReport) slowedRemedy() api.Remedy {
	const repair = "Repair its workers first, and those of other queues that fail. They then get full speed with no command. This shows the failed messages."
	switch {
	case r.PacedMillis == 0 && r.forwardsLetters():
		return r.offer("The dead letters move on to a target, which this command names. Let a consumer drain it. One purge is not enough, "+
			"because more letters are on their way. If queues are paced, repair their workers too. The trim then goes on with no command.",
			remedy.Ferry("queue show", r.Name), "")
	case r.PacedMillis == 0:
		return api.Remedy{Command: remedy.Ferry("queue list").String(), Text: "Consume the dead letters, or wait until they expire. A purge frees memory too, but they are lost. " +
			"If queues are paced, repair their workers too. The trim then goes on with no command. This shows which queues are large."}
	case r.queue.Leased > r.queue.Retrying+messagesIn(&r.letters)+r.queue.Dead:
		return r.offer("Let its workers ack their messages, and repair the workers that fail, also those of other queues. "+
			"They then get full speed with no command. This shows who holds the messages.", remedy.Ferry("consumer list", r.Name), "")
	case messagesIn(&r.letters) > 0 || (r.forwardsLetters() && r.queue.Retrying == 0):
		return r.offer(repair, remedy.Ferry("dlq list", r.Name), "")
	}
	return r.offer(repair, remedy.Ferry("message browse", r.Name), "")
}
