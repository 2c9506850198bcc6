package command

import "github.com/ferrymq/ferrymq/transport/api"

// The credit of a consumer is how many messages and bytes it may hold without settling them. This file
// has the command that changes it, and the limits and abilities of consumers that depend on the machine
// version.

// VersionStreams is the first version with the command SetCredit, and with sole consumers, which lock all
// others out of their queue.
const VersionStreams Version = 3

// ChangesCredit reports whether the credit of a running consumer can be changed, and whether a
// cancelled consumer uses only as much of its session's credit as it holds.
func (v Version) ChangesCredit() bool { return v >= VersionStreams }

// AllowsNoCredit reports whether a consumer can have a credit of zero: see api.NoCredit.
func (v Version) AllowsNoCredit() bool { return v >= VersionAMQP10 }

// AllowsSoleConsumers reports whether a consumer can lock all others out of its queue.
func (v Version) AllowsSoleConsumers() bool { return v >= VersionStreams }

// MaxConsumers returns how many consumers a session may have.
func (v Version) MaxConsumers() int {
	if v >= VersionStreams {
		return api.MaxConsumersPerSessionV3
	}
	return api.MaxConsumersPerSession
}

// MaxQueueConsumers returns how many consumers a queue may have.
func (v Version) MaxQueueConsumers() int {
	if v >= 4 {
		return api.MaxConsumersPerQueueV4
	}
	return api.MaxConsumersPerQueue
}

// FillsTakesByGroup reports whether a take (one poll of a queue, see Take) gets all that it can of one
// message group before it begins another. In version 3 it gets the oldest messages, whichever groups
// they have.
func (v Version) FillsTakesByGroup() bool { return v >= 4 }

// MaxCredit returns the largest credit of a consumer, in messages.
func (v Version) MaxCredit() uint32 {
	if v >= VersionStreams {
		return api.MaxCreditMessagesV3
	}
	return api.MaxCreditMessages
}

// SetCredit replaces the credit of a consumer. Since version 3.
type SetCredit struct {
	OpHeader
	Consumer       uint32 // its number in the session, as in Consume
	CreditMessages uint32
	CreditBytes    uint32
}

func (*SetCredit) Kind() Kind { return KindSetCredit }
func (x *SetCredit) fields(f *codec) {
	f.header(&x.OpHeader)
	f.uint32(&x.Consumer)
	f.uint32(&x.CreditMessages)
	f.uint32(&x.CreditBytes)
}
