package broker

import (
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The dispatcher paces a held queue whose failures fill the memory (dispatch/pace.go). This file tells the operator.

// pacedText follows the name of a paced queue.
func pacedText(millis uint32) string {
	return fmt.Sprintf("is paced, because its failures fill the memory: workers get one untried message for each ack, and one every %v",
		time.Duration(millis)*time.Millisecond)
}

func (r *heldReport) pacedDetail() string {
	if r.pacedMillis == 0 {
		return ""
	}
	return " It " + pacedText(r.pacedMillis) + "."
}

// pacedRemedies returns the ways out for a paced queue. More consumers would only fail more.
func (r *heldReport) pacedRemedies() []api.Remedy {
	errors := remedy.Ferry("message browse", r.Name)
	if messagesIn(&r.letters) > 0 || (r.forwardsLetters() && r.queue.Retrying == 0) {
		errors = remedy.Ferry("dlq list", r.Name)
	}
	all := []api.Remedy{r.offer("Repair its workers first. They then get full speed with no command. This shows the failed messages.", errors, "")}
	if r.mostlyLetters { // the jobs themselves may be bad
		held := *r
		held.pacedMillis = 0
		for _, way := range held.remedies() {
			if way.Command == all[0].Command {
				way.Command = ""
			}
			all = append(all, way)
		}
	}
	return all
}
