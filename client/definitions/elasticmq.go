package definitions

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/internal/text/hocon"
)

const maxElasticMQBytes = 1 << 20

var (
	switchedOn    = []string{"true", "yes", "on"}
	forwardLabels = []string{sqsqueue.CopyToLabel, sqsqueue.MoveToLabel}
)

// elasticReader lets a user of ElasticMQ, a local stand-in for SQS, keep its configuration file. It
// turns that file, which is in HOCON, into a Document with the queues that CreateQueue of SQS would
// make:
//
//	queues { orders { defaultVisibilityTimeout = 10 seconds } }
//
// An attribute of SQS becomes a setting of the queue, a label that the SQS protocol reads, or both. A
// value that cannot be read is a mistake. An unknown or unsupported key of a queue only gets a note, and
// so does a number outside the range of SQS, which is replaced by the nearest allowed one.
type elasticReader struct {
	mistakes
	d *Document
}

// readElasticMQ reads a file that Read could not read in the other formats, which failed with the error
// other. It returns that error if the file seems to be in one of those formats after all: if it has a
// list such as queues at its top, where ElasticMQ has objects.
func readElasticMQ(name string, data []byte, other error) (*Document, error) {
	r := elasticReader{d: &Document{File: name, ofElasticMQ: true}}
	text, ok := decode(&r.mistakes, data) // to UTF-8
	if !ok {
		return nil, other
	} else if len(text) > maxElasticMQBytes {
		r.atLine(0, "ElasticMQ's configuration may have at most %d bytes", maxElasticMQBytes)
		return nil, r.err(name, client.ErrInvalid)
	}
	root, err := hocon.Parse(string(text), os.LookupEnv)
	if e, ok := errors.AsType[*hocon.Error](err); ok {
		r.atLine(e.Line, "read as ElasticMQ's configuration: %s", e.Text)
		return nil, r.err(name, client.ErrInvalid)
	}
	// These are the top-level keys of our format, and RabbitMQ's "users". Items is not nil in a list.
	for _, key := range append(keysOf(sections), "users") {
		if v := root.Get(key); v != nil && v.Items != nil {
			return nil, other
		}
	}
	r.read(root)
	check(&r.mistakes, r.d)
	if err := r.err(name, client.ErrInvalid); err != nil {
		return nil, err
	}
	return r.d, nil
}

func (r *elasticReader) read(root *hocon.Value) {
	// Only a likely typo gets a note. Other unknown keys may be those of a library, or serve a ${substitution}.
	for _, key := range r.keys("the file", root) {
		if similar := closest(key, []string{"queues", "rest-sqs", "auto-create-queues"}); similar != "" && similar != key {
			r.note(root.Get(key), "%s is an unknown key, and is ignored: did you mean %s?", printable(key), similar)
		}
	}
	if v := root.Get("rest-sqs", "bind-port"); v != nil && v.Text != "9324" { // 9324 is ElasticMQ's default
		r.note(v, "bind-port is ignored: set FERRY_API=:%s", printable(v.Text))
	}
	if v := root.Get("rest-sqs", "bind-hostname"); v != nil && v.Text != "0.0.0.0" {
		r.note(v, "bind-hostname is ignored: FERRY_API sets the address")
	}
	if v := root.Get("auto-create-queues", "enabled"); r.isOn("auto-create-queues", v) {
		r.note(v, "auto-create-queues is not supported: list each queue, or call CreateQueue")
	}
	for _, stored := range []string{"queues", "messages"} {
		if v := root.Get(stored+"-storage", "enabled"); v != nil && slices.Contains(switchedOn, v.Text) {
			r.note(v, "%s-storage is not read, so the %[1]s that ElasticMQ has stored are left out", stored)
		}
	}
	queues := root.Get("queues")
	if queues == nil {
		return
	}
	for _, key := range r.keys("queues", queues) {
		r.readQueue(queues, key)
	}
	r.noteForwards(queues)
}

// nameOf returns the name of the queue that has this key in the object queues. The name of a FIFO queue
// ends in ".fifo". HOCON reads an unquoted orders.fifo as an object fifo inside orders, which is a
// mistake.
func (r *elasticReader) nameOf(queues *hocon.Value, key string) string {
	if v := queues.Get(key, "fifo"); v != nil && v.Fields != nil {
		r.atLine(v.Line, "a name with a dot needs quotes: %q", key+sqsqueue.FIFOSuffix)
	} else if r.isOn("fifo", v) {
		return strings.TrimSuffix(key, sqsqueue.FIFOSuffix) + sqsqueue.FIFOSuffix
	}
	return key
}

func (r *elasticReader) readQueue(queues *hocon.Value, name string) {
	entry, labels := queues.Get(name), map[string]string{}
	q := Queue{Position: Position{Line: entry.Line}, Name: r.nameOf(queues, name)}
	q.Settings, q.Options.Labels = sqsqueue.Settings(q.Name), labels // the defaults of SQS
	// label stores an attribute of SQS in a label, and returns its value.
	label := func(attribute string, n int) int {
		labels[sqsqueue.AttributeLabel+attribute] = strconv.Itoa(n)
		return n
	}
	for _, key := range r.keys(q.subject().String(), entry) {
		v := entry.Get(key)
		at := fmt.Sprintf("%v: %s", q.subject(), printable(key)) // the beginning of a mistake or note

		switch key { // ElasticMQ 2 has the keys with hyphens
		case "defaultVisibilityTimeout", "default-visibility-timeout":
			n := label("VisibilityTimeout", r.number(at, v, hocon.Seconds, 0, sqsqueue.MaxVisibilitySeconds))
			q.Settings.Lease = max(time.Duration(n)*time.Second, client.MinLease) // SQS allows 0, but a queue's lease does not
		case "delay":
			label("DelaySeconds", r.number(at, v, hocon.Seconds, 0, sqsqueue.MaxDelaySeconds))
		case "receiveMessageWait", "receive-message-wait":
			label("ReceiveMessageWaitTimeSeconds", r.number(at, v, hocon.Seconds, 0, sqsqueue.MaxWaitSeconds))
		case "maximum-message-size":
			label("MaximumMessageSize", r.number(at, v, hocon.Bytes, sqsqueue.MinMessageLimit, sqsqueue.MaxMessageBytes))
		case "message-retention-period":
			q.Settings.TTL = time.Duration(r.number(at, v, hocon.Seconds, sqsqueue.MinRetentionSeconds, sqsqueue.MaxRetentionSeconds)) * time.Second
		case "contentBasedDeduplication", "content-based-deduplication":
			// SQS has this attribute only for FIFO queues.
			if r.isOn(at, v) && strings.HasSuffix(q.Name, sqsqueue.FIFOSuffix) {
				labels[sqsqueue.AttributeLabel+"ContentBasedDeduplication"] = "true"
			}
		case "deadLettersQueue", "dead-letters-queue":
			target, count := v.Get("name"), cmp.Or(v.Get("max-receive-count"), v.Get("maxReceiveCount"))
			if !target.IsText() || count == nil {
				r.atLine(v.Line, "%s: want name and maxReceiveCount", at)
				continue
			}
			q.Options.DeadLetterTarget, q.Settings.FailureLimit = r.nameOf(queues, target.Text), r.number(at, count, hocon.Int, 1, sqsqueue.MaxReceiveCount)
		case "tags":
			for _, tag := range r.keys(at, v) {
				labels[sqsqueue.TagLabel+tag] = v.Get(tag).Text
				if !v.Get(tag).IsText() {
					r.atLine(v.Get(tag).Line, "%s: want a text for %s", at, printable(tag))
				}
			}
		case "copyTo", "copy-to":
			r.forward(at, queues, v, labels, sqsqueue.CopyToLabel)
		case "moveTo", "move-to":
			r.forward(at, queues, v, labels, sqsqueue.MoveToLabel)
		case "fifo", "created", "lastModified", "last-modified": // nameOf has read fifo, and the times are no settings
		default:
			r.note(v, "%s is an unknown key, and is ignored", at)
		}
	}
	r.d.Queues = append(r.d.Queues, q)
}

// forward stores the target of copyTo or moveTo in a label. As in ElasticMQ, only a queue of the file counts.
func (r *elasticReader) forward(at string, queues, target *hocon.Value, labels map[string]string, label string) {
	stem := strings.TrimSuffix(target.Text, sqsqueue.FIFOSuffix)
	switch {
	case queues.Get(target.Text) != nil:
		labels[label] = r.nameOf(queues, target.Text)
	case r.nameOf(queues, stem) == target.Text && stem != target.Text:
		labels[label] = target.Text
	case target.Text != "":
		r.note(target, "%s is ignored, because the file has no queue %s", at, printable(target.Text))
	}
}

// noteForwards names what copyTo and moveTo do not reach, and the sends that they refuse.
func (r *elasticReader) noteForwards(queues *hocon.Value) {
	targets := map[string][]string{}
	for _, q := range r.d.Queues {
		for _, label := range forwardLabels {
			if target := q.Options.Labels[label]; target != "" {
				targets[q.Name] = append(targets[q.Name], target)
			}
		}
	}
	all := slices.Sorted(maps.Keys(targets))
	var endless []string
	for _, name := range all {
		reached := slices.Clone(targets[name])
		for i := 0; i < len(reached) && len(reached) <= sqsqueue.MaxForwards; i++ {
			reached = append(reached, targets[reached[i]]...)
		}
		if len(reached) > sqsqueue.MaxForwards {
			endless = append(endless, name)
		}
	}
	if endless != nil {
		r.note(queues, "copyTo and moveTo lead in a circle, or to more than %d queues, so sends to these queues are refused: %s",
			sqsqueue.MaxForwards, strings.Join(endless, ", "))
	}
	if len(all) > 0 {
		r.note(queues, "copyTo and moveTo forward no dead letters and no deliveries of SNS. "+
			"In a cluster with users, remove them, or sends to these queues are refused: %s", strings.Join(all, ", "))
	}
}

// staleForwardNotes names the existing queues that do not forward as ElasticMQ's file says. A start changes no queue,
// and the releases up to 0.10.0 have created them without these labels.
func staleForwardNotes(d *Document, have *state) (notes []string) {
	for _, q := range d.Queues {
		old := have.queues[q.Name]
		differs := func(label string) bool { return old.def.Options.Labels[label] != q.Options.Labels[label] }
		if d.ofElasticMQ && old != nil && slices.ContainsFunc(forwardLabels, differs) {
			notes = append(notes, located(d.File, q.Line, about(q.subject(), "", "its copyTo or moveTo differs from the file, whose keys take effect only after ferry apply")))
		}
	}
	return notes
}

// note adds a note with the line of v to the document. Notes have the same limits as mistakes.
func (r *elasticReader) note(v *hocon.Value, format string, args ...any) {
	if len(r.d.Notes) < maxMistakes {
		r.d.Notes = append(r.d.Notes, located(r.d.File, v.Line, shortened(fmt.Sprintf(format, args...), maxMistakeBytes)))
	}
}

// keys returns the keys of an object that are not null, in order. If v is no object, that is a mistake,
// whose text begins with at.
func (r *elasticReader) keys(at string, v *hocon.Value) []string {
	if v.Fields == nil {
		r.atLine(v.Line, "%s: want { ... }", at)
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(v.Fields)), func(key string) bool { return v.Fields[key] == nil })
}

// isOn reports whether a switch is set. v may be nil. A value that is neither true nor false is a
// mistake.
func (r *elasticReader) isOn(at string, v *hocon.Value) bool {
	if v == nil || slices.Contains([]string{"false", "no", "off"}, v.Text) {
		return false
	}
	if !slices.Contains(switchedOn, v.Text) {
		r.atLine(v.Line, "%s: want true or false", at)
	}
	return true
}

// number returns the nearest value that SQS allows, because ElasticMQ does not check those of its file.
func (r *elasticReader) number(at string, v *hocon.Value, convert func(string) (int, error), least, most int) int {
	n, err := convert(v.Text)
	allowed := min(max(n, least), most)
	if err != nil {
		r.atLine(v.Line, "%s: %v, not %.64q", at, err, v.Text)
	} else if n != allowed {
		r.note(v, "%s: SQS allows %d to %d, so %d is used in place of %d", at, least, most, allowed, n)
	}
	return allowed
}
