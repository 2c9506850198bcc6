package amqp

import (
	"cmp"
	"strings"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/manage"
)

// The fields of a source or target.
const (
	terminusAddress, terminusDynamic, targetCapabilities                       = 0, 4, 6
	sourceDistribution, sourceFilter, sourceDefaultOutcome, sourceCapabilities = 6, 7, 8, 10
)

const (
	managementAddress = "/management"
	exchangePrefix    = "/exchanges/"
	// volatileQueue is the capability of a source for direct replies.
	volatileQueue = "rabbitmq:volatile-queue"
)

// checkAttach returns the error for a link that asks for an unsupported feature. own is the door's terminus.
func checkAttach(attach, own *amqp10.Fields) error {
	isSource, capabilities := own.Code == amqp10.Source, own.Items[targetCapabilities]
	if isSource {
		capabilities = own.Items[sourceCapabilities]
	}
	switch {
	case own.Code == amqp10.Coordinator:
		return notServed("transactions are not supported in AMQP 1.0: wait for the outcome of a publish before you accept")
	case own.Code != amqp10.Source && own.Code != amqp10.Target, isSource != attach.Bool(attachRole):
		return frame.Errorf(frame.NotFound, "the link has no source or target: durable subscriptions are not supported")
	case len(attach.Items[attachUnsettled].ItemBytes()) > 0:
		return errResumes
	case capabilities.Has("topic"), capabilities.Has("temporary-topic"):
		return notServed("JMS topics are not supported: publish to /exchanges/NAME/KEY, and consume a queue that is bound to it")
	case !isSource && attach.Uint(attachReceiverMode, 0) == receiverSettlesSecond && attach.Uint(attachSenderMode, 0) != senderSettles:
		return errSettlesSecond
	case isSource && own.Text(sourceDistribution) == "copy":
		return notServed("queue browsers (distribution-mode copy) are not supported: use ferry message browse")
	case isSource:
		for name := range own.Items[sourceFilter].Entries() {
			return notServed("filters, selectors and streams are not supported, and the link has the filter %.64q: bind a queue with the keys that it needs", name.Text())
		}
	}
	return nil
}

var (
	errResumes       = notServed("resuming a link is not supported: attach a new one, and publish the unsettled messages again")
	errSettlesSecond = notServed("the receiver settle mode second is not supported for publishes: use first")
)

// parseAddress returns the exchange and the key of an address. A queue is the key in the default exchange.
func parseAddress(address string) (to frame.BasicPublish, err error) {
	queue, isQueue := strings.CutPrefix(address, sections.QueuePrefix)
	rest, isExchange := strings.CutPrefix(address, exchangePrefix)
	exchange, key, _ := strings.Cut(rest, "/")
	switch {
	case isQueue && queue != "" && !strings.Contains(queue, "/"):
		to.RoutingKey, err = manage.Unescape(queue)
	case isExchange && exchange != "" && !strings.Contains(key, "/"):
		var ofKey error
		to.Exchange, err = manage.Unescape(exchange)
		to.RoutingKey, ofKey = manage.Unescape(key)
		err = cmp.Or(err, ofKey)
	case address == "":
		err = frame.Errorf(frame.CommandInvalid, "the address is missing: give the link one, or each message the property to")
	case address[0] == '/':
		err = frame.Errorf(frame.CommandInvalid, "the address %.100q is not supported: use /queues/NAME or /exchanges/NAME/KEY, and write %%2F for a slash in them", address)
	default: // the bare name of a queue
		to.RoutingKey, err = manage.Unescape(sections.Escape(address))
	}
	return to, err
}

func queueAddress(name string) amqp10.Value {
	return amqp10.String(sections.QueuePrefix + sections.Escape(name))
}
