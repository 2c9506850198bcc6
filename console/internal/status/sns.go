package status

import (
	"bytes"
	"encoding/json"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/table"
)

// IsSNSTopic reports whether an exchange is a topic of SNS. The keys of its bindings mean nothing to a reader.
func IsSNSTopic(e *client.ExchangeInfo) bool { return e.Labels[snstopic.Label] != "" }

// SNSSubscription is a binding that subscribes a queue to a topic of SNS.
type SNSSubscription struct {
	Filter      string // JSON in one line; "": all messages pass
	OfBody, Raw bool
	Replaced    bool // a higher revision counts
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
	}
	var compact bytes.Buffer
	if json.Compact(&compact, []byte(s.Filter)) == nil {
		s.Filter = compact.String()
	}
	return s
}
