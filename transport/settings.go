package transport

import (
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Version of the protocol that this build speaks.
const Version = 1

// Limits of frames. Package api has the limits of messages and operations. A node may
// accept only smaller messages; its HelloOK has the limit.
const (
	// FrameMax is the largest payload between client and node without a large message. It is above
	// api.MaxMessageBytes, because 1,000 messages also need space for their attributes.
	FrameMax = 2 << 20
	// LargeFrameMax is the largest payload with a large message. A client gets such messages only if
	// its Hello has at least this FrameMax.
	LargeFrameMax = 17 << 20
	// LargeFrameTime is how long a payload above FrameMax may be under way. It is enough at 1 Mbit/s.
	LargeFrameTime = 150 * time.Second
	// PeerFrameMax is the largest payload between nodes.
	PeerFrameMax = 24 << 20
	// HelloFrameMax is the largest payload before the answer to Hello.
	HelloFrameMax = 16 << 10

	CommandsMax    = 1 << 16 // commands of a PeerSubmit
	EventsItemsMax = 1 << 16 // results, deliveries, closed consumers or answers of an Events
)

// TopicCreate creates a topic. Topics and queues share one namespace.
type TopicCreate struct {
	OpHeader
	Topic      string
	Settings   api.TopicSettings `body:"required"`
	IfMissing  bool              // see QueueCreate
	Durability api.Durability    // see QueueCreate
}

// TopicDelete deletes a topic and its subscriptions with their messages.
type TopicDelete struct {
	OpHeader
	Topic    string
	IfUnused bool `body:"required"` // fail with CodeInUse if there are subscriptions
}

// Subscribe creates a subscription: a queue that receives the messages of the topic
// whose subject matches the filter. It is consumed, updated and deleted like a queue.
type Subscribe struct {
	OpHeader
	Topic    string
	Queue    string
	Filter   string            // words separated by dots; "*" matches one word, ">" at the end matches one or more
	Required bool              // refuse publishes to the topic while this subscription is full
	Session  bool              // delete the subscription when this session ends
	Settings api.QueueSettings `body:"required"`

	IfMissing  bool              // see QueueCreate; another filter is always a conflict
	Durability api.Durability    // see QueueCreate
	Options    *api.QueueOptions // see QueueCreate
}

// QueueReply is the reply to the query "queue".
type QueueReply api.QueueInfo

// TopicReply is the reply to the query "topic".
type TopicReply api.TopicInfo

// QueueList is the reply to the queries "queues" and "subscriptions".
type QueueList struct {
	Queues []api.QueueInfo
	More   bool `body:"required"`
}

// TenantList is the reply to the query "tenants".
type TenantList struct {
	Tenants []api.TenantInfo
	More    bool `body:"required"`
}

// TopicList is the reply to the query "topics".
type TopicList struct {
	Topics []api.TopicInfo
	More   bool `body:"required"`
}
