package sqs

import (
	"maps"
	"slices"
)

// Actions returns the names of all actions.
func Actions() []string { return slices.Sorted(maps.Keys(actions)) }

// CanMove reports whether a task may move messages between two queues.
var CanMove = canMove
