// Package logjson defines the JSON that `ferry log dump` prints: one Entry of
// the Raft log on each line. It imports only the vocabulary of package api, so that a
// reader of the log does not depend on the code that wrote it.
package logjson

import "github.com/ferrymq/ferrymq/transport/api"

// Entry is an entry of the Raft log.
type Entry struct {
	Group        uint32    `json:"group,omitempty"` // only in reports of the fault suite, which have several logs
	Index        uint64    `json:"index"`
	Term         uint64    `json:"term"`
	WallMillis   int64     `json:"wall"`
	LeaseMillis  int64     `json:"lease"`
	SteadyMillis int64     `json:"steady,omitempty"`
	Void         bool      `json:"void,omitempty"` // without effect: appended in another term than it was proposed in
	Commands     []Command `json:"commands,omitempty"`

	// Data is the whole entry as the state machine gets it; Commands has shortened
	// bodies. Only `ferry log dump --whole` prints it.
	Data []byte `json:"data,omitempty"`
}

// Command is a command of the state machine. Fields that its kind does not have are zero.
type Command struct {
	Kind            string `json:"kind"`                 // "publish", "settle", "attach" and so on
	Session         string `json:"session,omitempty"`    // hex
	Connection      uint32 `json:"connection,omitempty"` // since machine version 2
	Again           bool   `json:"again,omitempty"`      // attach: the connection had the session before
	Epoch           uint64 `json:"epoch,omitempty"`
	Number          uint64 `json:"number,omitempty"` // await: of the request
	AnsweredThrough uint64 `json:"answered,omitempty"`
	Ordered         bool   `json:"ordered,omitempty"`
	Predecessor     uint64 `json:"predecessor,omitempty"`
	Stop            string `json:"stop,omitempty"`  // chained publish: "brief" or "busy"
	Queue           string `json:"queue,omitempty"` // publish: queue or topic
	Messages
	Publishes      []Publishing       `json:"publishes,omitempty"` // commit
	Items          []Item             `json:"items,omitempty"`     // settle, commit, reply
	Consumer       uint32             `json:"consumer,omitempty"`
	NoAck          bool               `json:"noack,omitempty"`
	Sole           bool               `json:"sole,omitempty"`
	Priority       int64              `json:"priority,omitempty"` // of a consumer
	Grows          bool               `json:"grows,omitempty"`
	CreditMessages uint32             `json:"credit,omitempty"` // as in the command: 4294967295 is api.NoCredit
	CreditBytes    uint32             `json:"credit_bytes,omitempty"`
	Concurrency    uint32             `json:"concurrency,omitempty"`
	LeaseMillis    uint32             `json:"lease,omitempty"`       // consume, take
	QueueLease     bool               `json:"queue_lease,omitempty"` // take
	Door           string             `json:"door,omitempty"`        // take
	AttemptID      string             `json:"attempt_id,omitempty"`  // take
	Return         bool               `json:"return,omitempty"`
	Through        uint64             `json:"through,omitempty"`
	Node           string             `json:"node,omitempty"`
	Boot           uint64             `json:"boot,omitempty"`  // attach, processended
	Cause          string             `json:"cause,omitempty"` // detach: "connection" or "node"
	Resume         bool               `json:"resume,omitempty"`
	IdleMillis     uint32             `json:"idle,omitempty"`   // open
	Tokens         []uint64           `json:"tokens,omitempty"` // attach
	Settings       *api.QueueSettings `json:"settings,omitempty"`
	Named          api.SettingSet     `json:"named,omitempty"`
	Options        *api.OptionsChange `json:"options,omitempty"`
	Exchange       string             `json:"exchange,omitempty"`
	Properties     *api.Exchange      `json:"properties,omitempty"` // exchangecreate
	Binding        *api.Binding       `json:"binding,omitempty"`
	If             string             `json:"if,omitempty"`
	Schedule       *api.Schedule      `json:"schedule,omitempty"` // without its record, which is in Messages
	Ticks          []Tick             `json:"ticks,omitempty"`
	WithTaken      bool               `json:"with_taken,omitempty"` // queuepurge
	WithDedupIDs   bool               `json:"with_dedup_ids,omitempty"`
	PolicyOwner    string             `json:"policy_owner,omitempty"`
	Escapes        string             `json:"escapes,omitempty"`
	RoomBytes      uint64             `json:"room_bytes,omitempty"`
	AssuredBytes   uint64             `json:"assured_bytes,omitempty"`
	OnlyReady      bool               `json:"only_ready,omitempty"`
	Force          bool               `json:"force,omitempty"`
	IfMissing      bool               `json:"if_missing,omitempty"` // commands that create something
	Durability     api.Durability     `json:"durability,omitempty"` // as well
	IfEmpty        bool               `json:"if_empty,omitempty"`
	IfUnused       bool               `json:"if_unused,omitempty"`
	IfNoneWaiting  bool               `json:"if_none_waiting,omitempty"`
	Paused         bool               `json:"paused,omitempty"`
	Action         string             `json:"action,omitempty"`     // amend, breaker: "delete", "move", "requeue", "schedule", "edit"; "open", "close"
	To             string             `json:"to,omitempty"`         // amend
	AtMillis       int64              `json:"at,omitempty"`         // amend
	Reset          bool               `json:"reset,omitempty"`      // amend
	DedupIDs       []byte             `json:"dedup_ids,omitempty"`  // amend: hashes, for a queue with unique jobs
	Priorities     []byte             `json:"priorities,omitempty"` // amend: for a queue with priorities above 31
	Targets        []Target           `json:"targets,omitempty"`
	Group          string             `json:"group,omitempty"`  // groupresume
	Tenant         string             `json:"tenant,omitempty"` // tenantweight
	Weight         uint32             `json:"weight,omitempty"`
	Topic          string             `json:"topic,omitempty"` // commands for topics and subscriptions
	TopicSettings  *api.TopicSettings `json:"topic_settings,omitempty"`
	Filter         string             `json:"filter,omitempty"` // subscribe
	Required       bool               `json:"required,omitempty"`
	Bound          bool               `json:"bound,omitempty"`        // subscribe: deleted with its session
	NoRetry        bool               `json:"no_retry,omitempty"`     // request
	Taken          []uint64           `json:"taken,omitempty"`        // request: numbers of earlier requests that are answered
	WithinMillis   uint32             `json:"within,omitempty"`       // request: time until its deadline
	EveryMillis    uint32             `json:"every,omitempty"`        // pace, brake
	Window         uint32             `json:"window,omitempty"`       // brake
	AckedMillis    uint32             `json:"acked_within,omitempty"` // brake
	Widened        []uint64           `json:"widened,omitempty"`      // brake: IDs of queues
	Polled         bool               `json:"polled,omitempty"`       // request: a worker polls its queue
	Version        uint16             `json:"version,omitempty"`      // version: new machine version

	History    *api.HistorySettings `json:"history,omitempty"`     // keep
	RoomMemory uint64               `json:"room_memory,omitempty"` // keep
	Replay     *api.Replay          `json:"replay,omitempty"`
	Step       *api.ReplayStep      `json:"step,omitempty"` // replay, commit

	User       string `json:"user,omitempty"`        // open, attach, certificates
	Allowed    bool   `json:"allowed,omitempty"`     // certificates
	Revision   uint64 `json:"revision,omitempty"`    // of the users; attach: at the node; accessset: before the change. layoutset: of the layout before
	Document   string `json:"document,omitempty"`    // accessset, copy: SHA-256 of the users
	Whole      bool   `json:"whole,omitempty"`       // accessset: from a client that knows all patterns
	KeepRoutes bool   `json:"keep_routes,omitempty"` // accessset: it stops no binding, alternate or dead-letter exchange

	OwnAlternates []string `json:"own_alternates,omitempty"` // accessset: exchanges that keep the alternate of a former policy
	Layout        string   `json:"layout,omitempty"`         // layoutset, copy: its text, which is JSON
}

// Messages are the messages of a command. Every field has one value for each message.
type Messages struct {
	Bodies     []string     `json:"bodies,omitempty"`     // the first 64 bytes of each
	Sizes      []int        `json:"sizes,omitempty"`      // the logical bytes of each
	Attributes []Attributes `json:"attributes,omitempty"` // none if no message has any
	Addresses  []Address    `json:"addresses,omitempty"`  // only of routed messages
}

// Tick is one step of a schedule. Times are Unix milliseconds.
type Tick struct {
	ID       uint64 `json:"id"`
	Revision uint64 `json:"revision"`
	DueMs    int64  `json:"due,omitempty"` // 0: nothing is published
	Missed   uint64 `json:"missed,omitempty"`
	SinceMs  int64  `json:"since"`
	NextMs   int64  `json:"next"`
}

// Address says where a routed message goes.
type Address struct {
	Exchange string   `json:"exchange"`
	Keys     []string `json:"keys"`
	Except   []string `json:"except,omitempty"`

	DelayIfDelayed bool `json:"delay_if_delayed,omitempty"`
	DeadLetter     bool `json:"dead_letter,omitempty"`

	Mark     string `json:"mark,omitempty"` // see routed.Mark
	Checksum uint64 `json:"checksum,omitempty"`
}

// Publishing are the messages that a commit publishes to one queue or topic.
type Publishing struct {
	Queue string `json:"queue"`
	Messages
}

// Attributes of a message. Zero is absent.
type Attributes struct {
	Priority        *uint8 `json:"priority,omitempty"` // nil: the default
	Group           string `json:"group,omitempty"`
	TTLMillis       uint64 `json:"ttl,omitempty"`
	DelayMillis     uint64 `json:"delay,omitempty"`
	DeliverAtMillis uint64 `json:"deliver_at,omitempty"`
	DedupID         string `json:"dedup,omitempty"`
	Tenant          string `json:"tenant,omitempty"`
	Subject         string `json:"subject,omitempty"`
	ReplyTo         string `json:"reply_to,omitempty"`
	DeadlineMillis  uint64 `json:"deadline,omitempty"`
	Exchange        string `json:"exchange,omitempty"` // of the envelope, like the routing key
	RoutingKey      string `json:"routing_key,omitempty"`
}

// Item settles a message.
type Item struct {
	Incarnation uint64 `json:"q"`
	Place       uint64 `json:"place"`
	Token       uint64 `json:"token"`
	Action      string `json:"action"` // "ack", "nack", "reject", "extend", "forward"; "reply"
	Reason      string `json:"reason,omitempty"`
	DelayMillis uint32 `json:"delay,omitempty"`
	Error       string `json:"error,omitempty"`
}

// Target is a message that an operator changes.
type Target struct {
	Place    uint64 `json:"place"`
	Index    uint64 `json:"i"`
	Position uint32 `json:"p"`
}
