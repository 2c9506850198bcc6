package server

import (
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/fsm"
)

// A binding or alternate that leads to a topic of SNS brings it messages that meet no filter. New ones are refused.
// But an earlier release could store them, and an alternate can precede its topic.

const bypassesRemedy = "bind the queues to that exchange instead, and remove the binding or alternate"

// topicBypasses describes the alternates that are topics of SNS, and the first binding to each topic.
func topicBypasses(groups []*cluster.Group) (all []string) {
	for g, e := range exchangesOf(groups) {
		if e.Exchange.Alternate == "" && !isSNSTopic(e) {
			continue
		}
		g.View(func(v fsm.View) {
			if to, _ := v.Exchanges().Get(e.Exchange.Alternate); isSNSTopic(to) {
				all = append(all, fmt.Sprintf("Topic %s is the alternate of exchange %s", to.Name, e.Name))
			}
			if first, _ := v.Exchanges().To(e.Name, true, nil, 1); len(first) > 0 && isSNSTopic(e) {
				all = append(all, fmt.Sprintf("Topic %s is bound to exchange %s", e.Name, first[0].Binding.Source))
			}
		})
	}
	slices.Sort(all)
	return all
}
