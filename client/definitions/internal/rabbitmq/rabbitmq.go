// Package rabbitmq reads the definitions that RabbitMQ 3.8 to 4.x exports, of a whole broker or of one
// virtual host. It returns the queues, exchanges and bindings that FerryMQ's AMQP server would make of them,
// with the settings of their policies. It knows no cluster, and never repeats passwords or parameters.
//
// What FerryMQ cannot make, such as a stream, is left out with a note. What is malformed is a mistake.
//
// Start at Read. file.go has the JSON, policy.go the policies, and resources.go the rest.
package rabbitmq

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Definitions are the result of reading a file. Their names are native: those that FerryMQ gives them.
type Definitions struct {
	Prefix    string // of all names, if the file is that of one virtual host
	Queues    []Queue
	Exchanges []Exchange
	Bindings  []Binding
	Extras    access.Extras // the virtual hosts and policies

	Notes    []Remark // about definitions that are left out or work differently
	LeftOut  []Remark // one for each durable queue, exchange and binding that is left out
	Mistakes []Remark

	Users *Users // nil if the file has none
}

// Queue is a queue, with the number of its line in the file.
type Queue struct {
	Line     int
	Name     string
	Settings client.QueueSettings
	Options  client.QueueOptions
	// AsQuorum is set if the file leaves the type to the broker. It returns the queue as a quorum queue, if it can be one.
	AsQuorum func() (Queue, bool)
}

// Exchange is an exchange, with the number of its line in the file.
type Exchange struct {
	Line int
	Name string
	client.Exchange
}

// Binding is a binding, with the number of its line in the file.
type Binding struct {
	Line int
	client.Binding
}

// Remark is a text about a line of the file. It may have control characters.
type Remark struct {
	Line int
	Text string
}

// reader has the parts of a file that were read so far.
type reader struct {
	Definitions
	notes

	sections map[string]section // the keys at the top of the file (file.go)
	version  string             // of RabbitMQ; "": the file names none
	// onlyVhost is the virtual host of the entries that name none.
	onlyVhost    string
	defaultTypes map[string]string // of queues, by virtual host

	matchUntil time.Time            // the deadline for matching the patterns of all policies
	tooSlow    bool                 // matching has been given up
	take       func(bytes int) bool // reserves memory, and reports whether the limit allows it

	made      map[end]bool        // the queues and exchanges of the file; false: it is left out
	transient map[end]bool        // those that RabbitMQ would not have after a restart either
	bound     map[bindingKey]bool // the bindings that were added
	noted     map[vhost.Name]bool // the virtual hosts that listVhost has seen
}

// Read translates a file in UTF-8. After a mistake it goes on, so that it finds them all.
// All patterns together may take matchTime. A pattern is left out if take refuses its memory, which
// the caller must report.
func Read(text []byte, matchTime time.Duration, take func(bytes int) bool) Definitions {
	all, mistake := split(text)
	if mistake != nil {
		return Definitions{Mistakes: []Remark{*mistake}}
	}
	r := &reader{sections: map[string]section{}, defaultTypes: map[string]string{}, matchUntil: time.Now().Add(matchTime), take: take,
		made: map[end]bool{}, transient: map[end]bool{}, bound: map[bindingKey]bool{}, noted: map[vhost.Name]bool{}}
	for _, s := range all {
		if first, again := r.sections[s.key]; again {
			r.leaveOut(first.line, "it is given again, and the last counts, as in RabbitMQ 3.10", "the key "+quote(s.key))
		}
		r.sections[s.key] = s
	}
	r.version = cmp.Or(value[string](r, "rabbitmq_version"), value[string](r, "rabbit_version"))
	// The order matters: queues and exchanges need the virtual hosts and policies, bindings need their ends, and
	// the permissions of users need all of them.
	r.readVhosts()
	r.noteOthers(all)
	r.readPolicies()
	r.readResources(declaration.KindQueue, r.readQueue)
	r.readResources(declaration.KindExchange, r.readExchange)
	each(r, "bindings", r.readBinding)
	r.readUsers()
	r.Notes = r.remarks()
	return r.Definitions
}

func (r *reader) failf(line int, format string, args ...any) {
	if len(r.Mistakes) < maxMistakes {
		r.Mistakes = append(r.Mistakes, Remark{line, fmt.Sprintf(format, args...)})
	}
}

// defaults are the properties of a virtual host, which stand beside its name or in its metadata.
type defaults struct {
	QueueType   string `json:"default_queue_type"`
	Description any    `json:"description"`
	Tags        any    `json:"tags"`
	Protected   any    `json:"protected_from_deletion"`
}

func (d defaults) description() string {
	if text, _ := d.Description.(string); text != "Default virtual host" { // every RabbitMQ says that of /
		return text
	}
	return ""
}

func (d defaults) tags() string {
	return strings.Trim(strings.Join(tagsOf(fields{"tags": d.Tags}), ","), ",")
}

// noteDescription warns of the description and the tags in the metadata of an export of one virtual host.
func (r *reader) noteDescription(line int, metadata defaults) {
	const why = "only the export of a whole broker sets it"
	if metadata.description() != "" {
		r.leaveOut(line, why, `"description" of vhost `+quote(r.onlyVhost))
	}
	if metadata.tags() != "" {
		r.leaveOut(line, why, `"tags" of vhost `+quote(r.onlyVhost))
	}
}

// noteProtection warns if RabbitMQ protects a virtual host from deletion.
func (r *reader) noteProtection(line int, name string, places ...defaults) {
	if slices.ContainsFunc(places, func(d defaults) bool { return d.Protected == true }) {
		r.leaveOut(line, "in FerryMQ, an administrator can delete such a vhost with its messages", `"protected_from_deletion" of vhost `+quote(name))
	}
}

// describeVhost gives a listed virtual host the description and the tags that d has.
func (r *reader) describeVhost(name string, d defaults) {
	listed := r.Extras.Vhost(name)
	if listed == nil { // listVhost has refused it
		return
	}
	v := *listed
	v.Description, v.Tags = cmp.Or(d.description(), v.Description), cmp.Or(d.tags(), v.Tags)
	r.Extras.SetVhost(v)
}

// readVhosts reads the virtual hosts and their default queue types. An export of a whole broker names the
// virtual host in each entry. An export of one virtual host does not, so readVhosts also finds out which
// one that is (onlyVhost).
func (r *reader) readVhosts() {
	each(r, "vhosts", func(line int, v struct {
		defaults
		Name     string           `json:"name"`
		Metadata object[defaults] `json:"metadata"`
	}) {
		r.defaultTypes[v.Name] = cmp.Or(v.Metadata.value.QueueType, v.QueueType)
		r.listVhost(line, v.Name)
		r.describeVhost(v.Name, v.defaults)
		r.describeVhost(v.Name, v.Metadata.value) // last, so that the metadata wins
		r.noteProtection(line, v.Name, v.defaults, v.Metadata.value)
	})
	const key = "original_vhost_name"
	r.onlyVhost = value[string](r, key)
	// If there is no list of virtual hosts and the entries name none, the file is the export of one.
	if r.onlyVhost == "" && r.sections["vhosts"].key == "" && !r.namesVhosts("queues", "exchanges", "bindings") {
		// Older releases do not name the virtual host of such a file, but some leave it in its policies.
		if r.onlyVhost = cmp.Or(r.firstVhost("policies"), r.firstVhost("parameters")); r.onlyVhost == "" {
			r.note(1, "the file names no vhost, so it counts as that of /; for another, add \""+key+"\": \"NAME\" at its top", "")
		}
	}
	// The prefix is set before the default below, so that the export of a whole broker gets none.
	if v, err := vhost.Parse(r.onlyVhost); err == nil {
		r.Prefix = v.Prefix()
	}
	r.onlyVhost = cmp.Or(r.onlyVhost, string(vhost.Default))
	metadata := value[object[defaults]](r, "metadata").value
	r.noteProtection(r.sections["metadata"].line, r.onlyVhost, metadata)
	r.noteDescription(r.sections["metadata"].line, metadata)
	if t := cmp.Or(metadata.QueueType, value[string](r, "default_queue_type")); t != "" {
		r.defaultTypes[r.onlyVhost] = t
	}
}

// listVhost adds a virtual host, unless it is there or has an invalid name.
func (r *reader) listVhost(line int, name string) {
	v, err := vhost.Parse(name)
	if err != nil || r.noted[v] {
		return
	}
	r.noted[v] = true
	queueType := r.defaultTypes[name]
	if queueType == "stream" {
		r.leaveOut(line, "streams are not supported", "the default queue type of vhost "+quote(name))
	}
	if queueType != policy.Classic && queueType != policy.Quorum {
		queueType = ""
	}
	if len(r.Extras.Vhosts) == access.MaxVhosts {
		r.failf(line, "vhost %s: a cluster has at most %d", quote(name), access.MaxVhosts)
		return
	}
	r.Extras.SetVhost(access.Vhost{Name: name, DefaultQueueType: queueType, RabbitVersion: policy.ParseVersion(r.version).Text()})
}

func (r *reader) namesVhosts(keys ...string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return r.firstVhost(key) != "" })
}

// firstVhost returns the virtual host that the first entry of a list names, or "".
func (r *reader) firstVhost(key string) string {
	var first named
	if items := r.sections[key].items; len(items) > 0 {
		_ = json.Unmarshal(items[0].text, &first) // the function each reports a malformed entry later
	}
	return first.Vhost
}

// named has the keys that most entries have.
type named struct {
	Name  string `json:"name"`
	Vhost string `json:"vhost"`
}

func (r *reader) vhostOf(n named) string { return cmp.Or(n.Vhost, r.onlyVhost) }

// describe returns the name of an entry for notes and mistakes.
func (r *reader) describe(kind string, n named) string {
	return r.inVhost(kind+" "+quote(n.Name), n)
}

func (r *reader) inVhost(text string, n named) string {
	if v := r.vhostOf(n); v != string(vhost.Default) {
		return text + " in vhost " + quote(v)
	}
	return text
}

// quote returns a text in quotes, shortened to the length of the longest name in AMQP.
func quote(text string) string {
	const most = 255
	if len(text) > most {
		text = strings.ToValidUTF8(text[:most], "") + "…"
	}
	return strconv.Quote(text)
}

// silentKeys are the keys of a file that are read elsewhere, or that only describe it.
var silentKeys = []string{"rabbit_version", "rabbitmq_version", "product_name", "product_version", "rabbitmq_definition_format",
	"original_vhost_name", "explanation", "description", "metadata", "default_queue_type", "vhosts", "policies", "parameters",
	"queues", "exchanges", "bindings", "users", "permissions", "topic_permissions"}

// noteOthers lists the parts of a file that are no queues, exchanges, bindings or policies.
func (r *reader) noteOthers(all []section) {
	for _, s := range all {
		if s.key != "global_parameters" && !slices.Contains(silentKeys, s.key) && !s.empty() {
			r.leaveOut(s.line, noCounterpart, "the key "+quote(s.key))
		}
	}
	each(r, "global_parameters", func(line int, p named) { r.leaveOut(line, noCounterpart, "parameter "+quote(p.Name)) })
}
