package api

// Limits of the state machine. They belong to the machine version and not to the
// settings of a node, because every replica must return the same results. A node may be
// configured with lower limits for new requests.
const (
	MaxNameBytes       = 196     // of a queue
	MaxSystemNameBytes = 200     // of a queue that the system creates
	MaxNodeBytes       = 255     // of a node's name
	MaxPrincipalBytes  = 256     // of a principal
	MaxClientNameBytes = 128     // of the name of a client that is shown; the rest is cut off
	MaxErrorBytes      = 1024    // of the error in a nack or reject; longer texts are cut
	MaxMessageBytes    = 1 << 20 // logical size: body and headers
	MaxOperationBytes  = 1 << 20 // sum of the logical sizes of an operation
	MaxItems           = 1000    // messages of a publish, items of a settle or amend; sum of both for a commit

	MaxSessions            = 32768
	MaxUserSessions        = MaxSessions - 4096 // of one user, in a cluster with users
	MaxQueues              = 262144             // dead-letter queues included
	MaxTopics              = 65536
	MaxSubscriptions       = 10_000  // of a topic
	MaxFanOut              = 100_000 // messages that one operation adds to queues
	MaxFilterBytes         = 256
	MaxFilterWords         = 1 << 20 // words of filters that one operation, or one entry, compares with subjects: 170 ms
	MaxKeyBytes            = 256     // of a group, tenant, subject or message id
	MaxGroups              = 1 << 20 // message groups of a queue that have messages or are parked
	MaxTenants             = 10_000  // tenants of a queue with a name that have messages, a parked group or a weight
	MaxDedupCapacity       = 1 << 22
	MaxRequests            = 1024     // pending or stored requests of a session
	MaxTaken               = 256      // received answers that one request can confirm
	MaxAnswerBytes         = 64 << 10 // headers and body of a reply
	MaxHistory             = 16       // stored attempts of a message
	MaxConsumersPerSession = 256
	MaxConsumersPerQueue   = 1024
	MaxCreditMessages      = 4096    // of a consumer
	MaxCreditBytes         = 1 << 30 // of a consumer
	MaxSessionCredit       = 65536   // sum of all consumers of a session, in messages
	MaxHeldTokens          = MaxSessionCredit
	MaxConcurrency         = MaxCreditMessages

	// From machine version 3 on, these replace MaxConsumersPerSession and MaxCreditMessages.
	MaxConsumersPerSessionV3 = 1024
	MaxCreditMessagesV3      = 65535

	// From machine version 4 on, this replaces MaxConsumersPerQueue.
	MaxConsumersPerQueueV4 = 4096

	// From machine version 4 on, MaxMessageBytesV4 replaces MaxMessageBytes and MaxOperationBytes for an
	// operation in which one message has all the bytes, except in a memory shard. A message above
	// MaxMessageBytes is large. From machine version 11 on, it also bounds the sum of the messages of a commit.
	MaxMessageBytesV4 = MaxBodyBytesV4 + LargeHeaderBytes
	MaxBodyBytesV4    = 16 << 20  // the largest --message-max
	LargeHeaderBytes  = 128 << 10 // room for headers beside a --message-max above MaxMessageBytes

	WindowOperations = 1024  // pending operations of a session in a group
	WindowItems      = 16384 // messages and settle items in the stored results of a session
)

// NoCredit stands for a credit of zero messages in a command, where 0 means the default. Since machine version 11.
const NoCredit uint32 = 1<<32 - 1

// Defaults and limits of settings.
const (
	DefaultCreditMessages = 32
	DefaultCreditBytes    = 8 << 20
	DefaultConcurrency    = 1
	DefaultFailureLimit   = 10
	DefaultLeaseMillis    = 60_000
	MinLeaseMillis        = 1_000
	MaxLeaseMillis        = 86_400_000

	TenYearsMillis   = 10 * 366 * 86_400_000 // longest TTL and delay
	MaxRequestMillis = 86_400_000            // longest time from a request to its deadline

	DefaultRetryBaseMillis = 1_000
	DefaultRetryMaxMillis  = 300_000
	DefaultRetryFactor     = 2
	MaxRetryMillis         = 86_400_000
	DefaultPriority        = 4
	DefaultStarvationGuard = 20
	MaxGroupBatch          = 1000
	MinDedupMillis         = 1_000
	MaxDedupMillis         = 7 * 86_400_000
	MaxTenantWeight        = 1000

	BreakerFailures           = 10      // without an ack, which open a circuit breaker
	MinProbePauseMillis       = 10      // until an open circuit breaker lets the first message through; see NextProbePause
	BreakerOpenMillis         = 10_000  // the longest pause; before machine version 6 the first
	RejectPauseMillis         = 60_000  // the longest pause after a reject
	BreakerCountMillis        = 300_000 // time between two failures that count against messages while it is open
	BreakerOrderedCountMillis = 60_000  // the same in a message group or an exclusive queue
	MaxBreakerOpenMillis      = 300_000 // the longest pause before machine version 6

	DefaultIdleExpiryMillis = 3_600_000
	MinIdleExpiryMillis     = 1_000
	MaxIdleExpiryMillis     = 7 * 86_400_000

	GraceConnectionMillis = 5_000
	GraceNodeMillis       = 30_000

	// AwaitConsumerMillis is how long a queue waits for a consumer that has lost its leader or node, before it
	// drops messages above its length limit or chooses another active consumer.
	AwaitConsumerMillis = 3_000

	// ReservationMillis is the longest time for which a consumer gets no messages, so that it becomes
	// idle for one that is suspected of a crash.
	ReservationMillis = 5_000

	// MaxReconnectDelayMillis limits the delay that a node gives to an idle client. It is well below
	// GraceNodeMillis, so that sessions survive a failover.
	MaxReconnectDelayMillis = 15_000
)

// RetryAfterMs of refused operations.
const (
	RetryFullMillis   = 250 // the queue is full
	RetryWindowMillis = 50  // the session has too many pending operations
	RetryRoomMillis   = 50  // the queue is dropping old messages
	RetryEntryMillis  = 50  // the work limit of one log entry is reached
	RetryCountMillis  = 1_000
)

// DeadLetterSuffix is the end of the name of every dead-letter queue.
const DeadLetterSuffix = ".dlq"
