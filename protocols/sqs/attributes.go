package sqs

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
)

// Limits of SQS.
const (
	defaultRetentionSeconds = 4 * 86400
	minKeyReuseSeconds      = 60
	maxKeyReuseSeconds      = 86400
)

// The attributes that code outside of the table names, and their values.
const (
	attrDelay      = "DelaySeconds"
	attrWait       = "ReceiveMessageWaitTimeSeconds"
	attrMaxBytes   = "MaximumMessageSize"
	attrVisibility = "VisibilityTimeout"
	attrRedrive    = "RedrivePolicy"
	attrAllow      = "RedriveAllowPolicy"
	attrEncrypted  = "SqsManagedSseEnabled"
	attrFIFO       = "FifoQueue"
	attrByContent  = "ContentBasedDeduplication"
	attrScope      = "DeduplicationScope"
	attrThroughput = "FifoThroughputLimit"
	attrCreated    = "CreatedTimestamp"
	attrModified   = "LastModifiedTimestamp"

	scopeGroup    = "messageGroup"
	limitPerGroup = "perMessageGroupId"

	allAttributes = "All"
)

// queueAttribute is a row of the table of attributes.
type queueAttribute struct {
	name string
	fifo bool // only FIFO queues have it
	// values is set if a label stores the attribute. It returns a valid value in its shortest form.
	values func(string) (string, error)
	// get returns "" if the queue does not have the attribute.
	get func(q *queue, realm string) string
	// set is nil if callers cannot set the attribute.
	set func(q *queue, value string) error
	// setting is the flag of the row of package settings that set changes, or "".
	setting string
}

var queueAttributes = []queueAttribute{
	{name: "QueueArn", get: func(q *queue, realm string) string { return arnOf(realm, q.Name) }},
	count("ApproximateNumberOfMessages", func(q *queue) uint64 { return q.Ready }),
	count("ApproximateNumberOfMessagesNotVisible", func(q *queue) uint64 { return q.Leased }),
	count("ApproximateNumberOfMessagesDelayed", func(q *queue) uint64 { return q.Scheduled + q.Retrying }),
	timestamp(attrCreated),
	timestamp(attrModified),

	visibilityAttribute(),
	{name: "MessageRetentionPeriod", get: func(q *queue, _ string) string { return strconv.Itoa(q.retentionSeconds()) }, set: setRetention, setting: "ttl"},
	{name: attrRedrive, values: arnPrefixes, get: redrivePolicyOf, set: setRedrivePolicy, setting: "failure-limit"},
	labelled(attrDelay, "0", numbers(0, sqsqueue.MaxDelaySeconds)),
	labelled(attrWait, "0", numbers(0, sqsqueue.MaxWaitSeconds)),
	labelled(attrMaxBytes, strconv.Itoa(sqsqueue.MaxMessageBytes), numbers(sqsqueue.MinMessageLimit, sqsqueue.MaxMessageBytes)),

	{name: attrFIFO, get: fifoOf, set: checkFIFO},
	ofFIFO(labelled(attrByContent, "false", booleans)),
	ofFIFO(labelled(attrScope, "queue", words("queue", scopeGroup))),
	ofFIFO(labelled(attrThroughput, "perQueue", words("perQueue", limitPerGroup))),

	labelled("Policy", "", optional(accessPolicies)),
	labelled(attrAllow, "", optional(allowPolicies)),
	labelled("KmsMasterKeyId", "", optional(noKeys)),
	labelled("KmsDataKeyReusePeriodSeconds", "", optional(numbers(minKeyReuseSeconds, maxKeyReuseSeconds))),
	labelled(attrEncrypted, "false", booleans),
}

// pair is an attribute of a queue, or a system attribute of a message.
type pair struct{ Name, Value string }

func attributeNamed(name string) (*queueAttribute, error) {
	i := slices.IndexFunc(queueAttributes, func(a queueAttribute) bool { return a.name == name })
	if i < 0 {
		return nil, wire.InvalidAttributeName.Errorf("a queue has no attribute %.80q", name)
	}
	return &queueAttributes[i], nil
}

// attributes returns those with these names that the queue has. The name All stands for all.
func (q *queue) attributes(names []string, realm string) (list []pair) {
	all := slices.Contains(names, allAttributes)
	for _, a := range queueAttributes {
		if (!all && !slices.Contains(names, a.name)) || (a.fifo && !q.fifo()) {
			continue
		}
		if value := a.get(q, realm); value != "" {
			list = append(list, pair{a.name, value})
		}
	}
	return list
}

// with returns a copy of the queue that has the attributes.
func (q *queue) with(list []pair) (*queue, error) {
	q = q.clone()
	for _, p := range list {
		a, err := attributeNamed(p.Name)
		switch {
		case err != nil:
			return nil, err
		case a.set == nil:
			return nil, wire.InvalidAttributeName.Errorf("the attribute %s cannot be set", a.name)
		case a.fifo && !q.fifo():
			return nil, wire.InvalidAttributeName.Errorf("only a FIFO queue has the attribute %s", a.name)
		}
		if err := a.set(q, p.Value); err != nil {
			if _, coded := errors.AsType[*wire.Error](err); coded {
				return nil, err
			}
			return nil, wire.InvalidAttributeValue.Errorf("%s %.200q: %v", a.name, p.Value, err)
		}
	}
	if q.stored[attrThroughput] == limitPerGroup && !q.dedupByGroup() {
		return nil, wire.InvalidAttributeValue.Errorf("%s %s needs %s %s", attrThroughput, limitPerGroup, attrScope, scopeGroup)
	}
	return q, nil
}

// Kinds of attributes.

func count(name string, of func(*queue) uint64) queueAttribute {
	return queueAttribute{name: name, get: func(q *queue, _ string) string { return strconv.FormatUint(of(q), 10) }}
}

// labelled returns an attribute that is stored in a label and nowhere else.
func labelled(name, fallback string, values func(string) (string, error)) queueAttribute {
	return queueAttribute{
		name: name, values: values,
		get: func(q *queue, _ string) string { return cmp.Or(q.stored[name], fallback) },
		set: func(q *queue, value string) (err error) {
			if q.stored[name], err = values(value); value == "" {
				delete(q.stored, name)
			}
			return err
		},
	}
}

// timestamp returns a time in seconds that the door sets itself. It is 0 for a queue of another door.
func timestamp(name string) queueAttribute {
	a := labelled(name, "0", numbers(0, math.MaxInt))
	a.set = nil
	return a
}

func ofFIFO(a queueAttribute) queueAttribute {
	a.fifo = true
	return a
}

// Kinds of values.

func parseNumber(text string, least, most int) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < least || n > most {
		return 0, fmt.Errorf("must be a whole number from %d to %d", least, most)
	}
	return n, nil
}

func numbers(least, most int) func(string) (string, error) {
	return func(text string) (string, error) {
		n, err := parseNumber(text, least, most)
		return strconv.Itoa(n), err
	}
}

func words(allowed ...string) func(string) (string, error) {
	return func(text string) (string, error) {
		if i := slices.IndexFunc(allowed, func(word string) bool { return strings.EqualFold(word, text) }); i >= 0 {
			return allowed[i], nil
		}
		return "", errors.New("must be " + strings.Join(allowed, " or "))
	}
}

var booleans = words("true", "false")

// optional also allows the empty value, which removes the attribute.
func optional(values func(string) (string, error)) func(string) (string, error) {
	return func(text string) (string, error) {
		if text == "" {
			return "", nil
		}
		return values(text)
	}
}

const useDisks = "FerryMQ encrypts no files: encrypt the disks of the nodes, and start them with --encrypted-disks"

func noKeys(string) (string, error) {
	return "", wire.UnsupportedOperation.Errorf("KmsMasterKeyId is not supported, only %s. %s", attrEncrypted, useDisks)
}

// checkEncryption refuses to call a queue encrypted unless the operator has said so.
func (c *call) checkEncryption(q *queue) error {
	if q.stored[attrEncrypted] == "true" && !c.EncryptedDisks {
		return wire.UnsupportedOperation.Errorf("%s must be false here. %s", attrEncrypted, useDisks)
	}
	return nil
}

// Attributes that are settings or options of FerryMQ.

func visibilityAttribute() queueAttribute {
	a := labelled(attrVisibility, "", numbers(0, sqsqueue.MaxVisibilitySeconds))
	store := a.set
	a.setting = "lease"
	a.get = func(q *queue, _ string) string { return strconv.Itoa(q.visibilitySeconds()) }
	a.set = func(q *queue, value string) error {
		err := store(q, value)
		q.Settings.Lease = max(seconds(q.number(attrVisibility, 0)), client.MinLease)
		return err
	}
	return a
}

// setRetention sets the TTL of new messages. Waiting messages may have a shorter one, so the queue also gets
// a minimum age, which from then on follows the retention.
func setRetention(q *queue, value string) error {
	n, err := parseNumber(value, sqsqueue.MinRetentionSeconds, sqsqueue.MaxRetentionSeconds)
	if was := q.Settings.TTL; (was != 0 && was <= seconds(n)) || q.Rules.MinAgeMs != 0 {
		q.Rules.MinAgeMs = uint64(seconds(n).Milliseconds())
	}
	q.Settings.TTL = seconds(n)
	return err
}

func fifoOf(q *queue, _ string) string {
	if q.fifo() {
		return "true"
	}
	return ""
}

var errFIFOName = wire.InvalidParameterValue.Errorf("a FIFO queue needs both a name that ends in %s and the attribute %s true, "+
	"and a standard queue neither", sqsqueue.FIFOSuffix, attrFIFO)

// checkFIFO changes nothing, because the name decides the type of a queue.
func checkFIFO(q *queue, value string) error {
	value, err := booleans(value)
	if err == nil && value != strconv.FormatBool(q.fifo()) {
		return errFIFOName
	}
	return err
}
