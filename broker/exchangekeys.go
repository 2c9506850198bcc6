package broker

import (
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The SQS door evaluates the filters of SNS, so it must know all keys of a topic. The list of bindings would not do:
// it hides those of queues on which the publisher has no right.

const (
	keyPageBytes = 128 << 10
	keyItemBytes = 16 // beside its key and arguments
)

// keysReply answers transport.QueryKeys. A page never ends inside a key.
func keysReply(s fsm.View, e *api.ExchangeInfo, first string) transport.KeyList {
	list, size := transport.KeyList{Labels: e.Exchange.Labels}, 0
	for b := range s.Exchanges().FromKey(e.Name, first) {
		if n := len(list.Keys); n == 0 || list.Keys[n-1].Key != b.Key {
			if size >= keyPageBytes {
				list.Next = b.Key
				break
			}
			list.Keys, size = append(list.Keys, transport.KeyInfo{Key: b.Key}), size+keyItemBytes+len(b.Key)
		}
		k := &list.Keys[len(list.Keys)-1]
		if snstopic.IsSubscription(b.Source, b.Destination, b.ToExchange, b.Key) && (!k.Subscribes || snstopic.Compare(b.Arguments, k.Arguments) > 0) {
			size += len(b.Arguments) - len(k.Arguments)
			k.Subscribes, k.Arguments, k.Delay = true, b.Arguments, delayOf(s, b.Destination)
		}
	}
	return list
}

func delayOf(s fsm.View, queue string) string {
	const longest = 8 // a user may put any text into the label
	o, _ := s.QueueOptions(queue)
	for _, l := range o.Labels {
		if l.Name == snstopic.DelayLabel && len(l.Value) <= longest {
			return l.Value
		}
	}
	return ""
}
