package snstopic

import (
	"slices"

	"github.com/ferrymq/ferrymq/transport/api"
)

// From machine version 11 on, topics and subscriptions may be larger than other exchanges and bindings. Those keep
// their limits, because the state machine compares the arguments of a headers exchange with each message.
const (
	// MaxArgumentBytes limits the arguments of a subscription. A filter with 150 values of 200 bytes fits.
	MaxArgumentBytes = 32 << 10
	// MaxLabelBytes limits the names and values of a topic's labels.
	MaxLabelBytes = 32 << 10
)

// IsTopic reports whether an exchange with these labels is a topic.
func IsTopic(labels []api.Label) bool {
	return slices.ContainsFunc(labels, func(l api.Label) bool { return l.Name == Label && l.Value != "" })
}

// ExchangeFault is like api.Exchange.Fault, with the limit of a topic if e is one.
func ExchangeFault(e *api.Exchange) (api.Code, string) {
	if IsTopic(e.Labels) {
		return e.FaultWithin(MaxLabelBytes)
	}
	return e.Fault()
}

// BindingFault is like api.Binding.Fault, with the limit of a subscription if b has the key of one.
func BindingFault(b *api.Binding) (api.Code, string) {
	// The size comes first, so that other bindings cost no hash.
	if len(b.Arguments) > api.MaxBindingArgumentBytes && IsSubscription(b.Source, b.Destination, b.ToExchange, b.Key) {
		return b.FaultWithin(MaxArgumentBytes)
	}
	return b.Fault()
}
