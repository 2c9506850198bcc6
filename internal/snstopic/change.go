package snstopic

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/ferrymq/ferrymq/transport/table"
)

// Results of the state machine depend on this file, so a change needs a new machine version.

const (
	// Absent is the condition that a subscription does not exist.
	Absent = "none"
	// ConditionBytes is the length of the longest condition.
	ConditionBytes = 2 * sha256.Size
	// KeyBytes is the length of a Key.
	KeyBytes = 36
	// RedrivePolicy names the queue that gets the messages of a subscription whose own queue is missing.
	RedrivePolicy = "RedrivePolicy"
	redriveField  = "deadLetterTargetArn"
)

// Condition returns the condition that the highest revision of a subscription has these arguments, as they are stored.
func Condition(arguments table.Table) string {
	sum := sha256.Sum256(arguments)
	return hex.EncodeToString(sum[:])
}

// RedriveQueue returns the queue in the RedrivePolicy of a subscription, or "". It uses no parser of JSON, whose
// answers could differ between the builds of two replicas.
func RedriveQueue(arguments table.Table) string {
	policy, _ := arguments.Get(RedrivePolicy)
	text, _ := policy.Text()
	_, text, _ = strings.Cut(text, `"`+redriveField+`"`)
	_, text, _ = strings.Cut(text, `"`)
	arn, _, _ := strings.Cut(text, `"`)
	if fields, ok := policy.Table(); ok {
		value, _ := fields.Get(redriveField)
		arn, _ = value.Text()
	}
	if parts := strings.SplitN(arn, ":", 6); len(parts) == 6 && parts[0] == "arn" && parts[2] == "sqs" {
		return parts[5]
	}
	return ""
}
