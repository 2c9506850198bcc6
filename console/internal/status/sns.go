package status

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// IsSNSTopic reports whether an exchange is a topic of SNS. The keys of its bindings mean nothing to a reader.
func IsSNSTopic(e *client.ExchangeInfo) bool { return e.Labels[snstopic.Label] != "" }

// HoldsSNSTopic reports whether a leader holds a topic of SNS for its deduplication IDs.
func HoldsSNSTopic(c Cluster, name string) bool {
	return slices.ContainsFunc(c.Groups, func(g client.GroupInfo) bool {
		return slices.ContainsFunc(g.Held, func(h api.HeldQueue) bool { return h.SNS && h.Name == name })
	})
}

// SNSSubscription is a binding that subscribes a queue to a topic of SNS.
type SNSSubscription struct {
	Filter      string // JSON in one line; "": all messages pass
	OfBody, Raw bool
	Replaced    bool // a higher revision counts

	arguments table.Table
}

// Fault returns why the filter does not work, or "". It parses the filter.
func (s *SNSSubscription) Fault() string {
	if _, err := snstopic.ReadFilter(s.arguments); err != nil {
		return err.Error()
	}
	return ""
}

// SNSSubscriptions returns the subscription of each binding, or nil for one that is none.
func SNSSubscriptions(bindings []client.BindingInfo) []*SNSSubscription {
	all, counting := make([]*SNSSubscription, len(bindings)), map[string]int{} // by key
	for i, b := range bindings {
		if !snstopic.IsSubscription(b.Source, b.Destination, b.ToExchange, b.Key) {
			continue
		}
		all[i] = snsSubscriptionOf(b.Arguments)
		if j, met := counting[b.Key]; met && snstopic.Compare(b.Arguments, bindings[j].Arguments) < 0 {
			all[i].Replaced = true
			continue
		} else if met {
			all[j].Replaced = true
		}
		counting[b.Key] = i
	}
	return all
}

func snsSubscriptionOf(arguments table.Table) *SNSSubscription {
	s := &SNSSubscription{
		Filter: snstopic.Attribute(arguments, snstopic.FilterPolicy),
		OfBody: snstopic.Attribute(arguments, snstopic.FilterScope) == snstopic.ScopeBody,
		Raw:    snstopic.Attribute(arguments, snstopic.Raw) == "true",

		arguments: arguments,
	}
	var compact bytes.Buffer
	if json.Compact(&compact, []byte(s.Filter)) == nil {
		s.Filter = compact.String()
	}
	return s
}
