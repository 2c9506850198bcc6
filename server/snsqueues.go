package server

import (
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/cluster"
)

const missingQueuesRemedy = "create the queue, or call Unsubscribe. ferry exchange bindings lists all"

// missingQueues describes each subscription of SNS that has no queue, ordered by topic and queue.
func missingQueues(groups []*cluster.Group) (all []string) {
	for g, e := range exchangesOf(groups) {
		if !isSNSTopic(e) {
			continue
		}
		for b := range bindingsFrom(g, e.Name) {
			if b.NoQueue {
				all = append(all, fmt.Sprintf("Topic %s, queue %s", e.Name, b.Binding.Destination))
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all) // a subscription may have several revisions
}
