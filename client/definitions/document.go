package definitions

import (
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions/internal/rabbitmq"
	"github.com/ferrymq/ferrymq/transport/access"
)

// This file has the Document and a type for each kind of definition in it. These types are built from
// those of the client, and add a Position, so that a mistake can name its line in the file.

// Document has the definitions of a cluster, or of a part of it. A field that is zero has its default.
type Document struct {
	File string // the name of the file in mistakes
	// Prefix limits the document to the names that begin with it: Apply neither changes nor deletes
	// others. A binding counts by its destination, a schedule by its target, and a history by its
	// source. A document with a prefix has no shards.
	Prefix string
	// SeenBy is the user who has exported the document, unless that was an administrator. The document
	// lacks what this user may not see, so Apply refuses to prune for any other user.
	SeenBy string

	Shards    []Shard
	Queues    []Queue // and subscriptions
	Topics    []Topic
	Exchanges []Exchange
	Bindings  []Binding
	Schedules []Schedule
	Histories []History
	// Apply prunes vhosts and policies (deletes those that the document lacks) only if their list is not nil.
	Vhosts   []Vhost
	Policies []Policy

	ofRabbitMQ, ofElasticMQ bool // it is read from a file in that format

	// Notes say what Export or Read has left out. Write ignores them, and Apply repeats them in its Result.
	Notes []string
	// LeftOut has the durable queues, exchanges and bindings of a file of RabbitMQ's that the document lacks.
	LeftOut []Mistake

	asQuorum map[string]func() (rabbitmq.Queue, bool) // by name, the queues of a file of RabbitMQ's that have no type

	users *rabbitmq.Users // a pointer, so that a printed document shows no password
	edits *edits          // which entries were edited since the node last started; nil outside of ApplyEdits
}

// Blank reports whether the document has no list at all. A list that is empty but not nil counts as a
// list: it says that there shall be nothing. Vhosts and policies count only if there are some.
func (d *Document) Blank() bool { return d.namesNothing() && len(d.Vhosts)+len(d.Policies) == 0 }

// namesNothing reports whether the document has at most virtual hosts and policies.
func (d *Document) namesNothing() bool {
	return d.Shards == nil && d.Queues == nil && d.Topics == nil && d.Exchanges == nil && d.Bindings == nil && d.Schedules == nil && d.Histories == nil
}

// Position is the place of a definition in its file.
type Position struct {
	Line int // 0: it is from no file

	keys map[string]int // the line of each key that the file gives
}

// lineOf returns the line of a key, or that of the definition if the file does not give the key.
func (p Position) lineOf(key string) int {
	if line, given := p.keys[key]; given {
		return line
	}
	return p.Line
}

// gives reports whether the file has the key for this definition.
func (p Position) gives(key string) bool { return p.keys[key] > 0 }

// Shard is a shard, or a family of shards. The shard "main" and the members of a family, such as
// "web-0", can have a Shard too, with only Names.
type Shard struct {
	Position
	Name string
	client.ShardSettings
	NoOwnPrefix bool // the names that begin with its name and a dot are not assigned to it
}

// Queue is a queue, or with a Topic a subscription.
type Queue struct {
	Position
	Name string

	Topic    string
	Filter   string // "": all messages
	Required bool

	Settings client.QueueSettings // a subscription always has the Durability of its topic
	Options  client.QueueOptions  // Owned must not be set
	Tenants  map[string]int       // weights in a fair queue; other tenants have 1
}

// Topic is a topic without its subscriptions.
type Topic struct {
	Position
	Name     string
	Settings client.TopicSettings
}

// Exchange is an exchange without its bindings. If it has no Durability, Apply gives a new one that of the
// queues and exchanges that it is connected to, and an existing one keeps its own.
type Exchange struct {
	Position
	Name string
	client.Exchange
}

// Binding is a binding.
type Binding struct {
	Position
	client.Binding
}

// Schedule is a recurring message. Its field Paused is ignored.
type Schedule struct {
	Position
	client.Schedule
}

// History keeps the messages of a queue, topic or exchange. A shared one has no MaxBytes and MaxMemory. Exchange is
// needed only if a queue or topic has the name too.
type History struct {
	Position
	Source string
	client.HistorySettings
	// SourceDeleted lets a cluster that lacks both the source and the history skip it with a note. Export sets it.
	SourceDeleted bool
}

// Vhost is a virtual host of AMQP.
type Vhost struct {
	Position
	access.Vhost
}

// Policy gives settings to the queues and exchanges that AMQP programs declare. Its field Owner is ignored.
type Policy struct {
	Position
	access.Policy
}

// subject identifies a definition in changes and mistakes, such as "queue orders", and has its
// position.
type subject struct {
	Position
	kind string
	name string // unique in its kind, and safe to print
}

func (s subject) String() string { return s.kind + " " + s.name }

// The values of Change.Kind.
const (
	kindUser         = "user"
	kindShard        = "shard"
	kindQueue        = "queue"
	kindTopic        = "topic"
	kindSubscription = "subscription"
	kindExchange     = "exchange"
	kindBinding      = "binding"
	kindSchedule     = "schedule"
	kindHistory      = "history"
	kindVhost        = "vhost"
	kindPolicy       = "policy"
)

// definition is a pointer to one of the types above, such as *Queue. It lets generic code call their methods.
type definition[T any] interface {
	*T
	subject() subject
	position() *Position
}

func (p *Position) position() *Position { return p }

func (s *Shard) subject() subject    { return subject{s.Position, kindShard, printable(s.Name)} }
func (t *Topic) subject() subject    { return subject{t.Position, kindTopic, printable(t.Name)} }
func (e *Exchange) subject() subject { return subject{e.Position, kindExchange, printable(e.Name)} }
func (h *History) subject() subject  { return subject{h.Position, kindHistory, printable(h.Source)} }
func (v *Vhost) subject() subject    { return subject{v.Position, kindVhost, printable(v.Name)} }

func (x *Policy) subject() subject {
	// stored fills in the default vhost. An operator policy may have the same name as an ordinary one.
	name := printable(x.Name) + " in " + printable(x.stored().Vhost)
	if x.Operator {
		name += " (operator)"
	}
	return subject{x.Position, kindPolicy, name}
}

func (q *Queue) subject() subject {
	if q.Topic != "" {
		return subject{q.Position, kindSubscription, printable(q.Name)}
	}
	return subject{q.Position, kindQueue, printable(q.Name)}
}

func (s *Schedule) subject() subject {
	return subject{s.Position, kindSchedule, printable(s.Name) + " to " + printable(s.Target)}
}

func (b *Binding) subject() subject {
	name := b.route()
	if len(b.Arguments) > 0 {
		name += " with " + oneLine(argumentsNode(b.Arguments))
	}
	return subject{b.Position, kindBinding, name}
}

// route describes the binding without its arguments.
func (b *Binding) route() string {
	text := printable(b.Source) + " to "
	if b.ToExchange {
		text += "exchange "
	}
	text += printable(b.Destination)
	if b.Key != "" {
		text += " by " + printable(b.Key)
	}
	return text
}
