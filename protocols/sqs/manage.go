package sqs

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
)

// maxNameBytes limits the names of new queues. Queues of other doors can be used whatever their names are.
const maxNameBytes = 80

type createInput struct {
	QueueName  string
	Attributes []pair `query:"Attribute" is:"map" max:"32"`
	Tags       []tag  `json:"tags" query:"Tag" is:"map" max:"50"`
}

func createQueue(c *call, in *createInput) (any, error) {
	q, err := in.queue()
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(checkTags(in.Tags), c.checkEncryption(q), c.checkTarget(q)); err != nil {
		return nil, err
	}
	q.stored[attrCreated], q.stored[attrModified] = timestampNow(), timestampNow()
	o := client.QueueOptions{Labels: q.labelsSince(&queue{}), DeadLetterTarget: q.DeadLetterTarget}
	maps.Copy(o.Labels, tagLabels(in.Tags))

	defer c.cache.forget(q.Name)
	creation, err := c.conn.CreateQueueWithOptions(c.context(), q.Name, q.Settings, o)
	switch refusal := err; {
	case errors.Is(err, client.ErrConflict): // a subscription or a memory queue will do, but not a topic
		if err = c.compare(q, in); errors.Is(err, client.ErrNotFound) {
			err = wire.QueueNameExists.Errorf("%s", errorOf(refusal).Message)
		}
	case err == nil && creation != client.Created:
		err = c.compare(q, in)
	}
	return &queueRef{c.queueURL(q.Name)}, err
}

func timestampNow() string { return strconv.FormatInt(time.Now().Unix(), 10) }

// queue returns the queue that the caller asks for.
func (in *createInput) queue() (*queue, error) {
	switch {
	case !isName(in.QueueName, maxNameBytes):
		return nil, wire.InvalidParameterValue.Errorf("the name of a queue has 1 to %d of A-Z a-z 0-9 _ - and dots, unlike %.100q",
			maxNameBytes, in.QueueName)
	case isFIFO(in.QueueName) && !slices.ContainsFunc(in.Attributes, named(attrFIFO)):
		return nil, errFIFOName
	}
	return newQueue(in.QueueName).with(in.Attributes)
}

func named(name string) func(pair) bool { return func(p pair) bool { return p.Name == name } }

// checkTarget returns an error if the queue has a dead-letter target that does not allow it, or does not
// exist. The broker would accept that, and let the dead letters wait.
func (c *call) checkTarget(q *queue) error {
	if q.DeadLetterTarget == "" {
		return nil
	}
	target, err := c.readQueue(q.DeadLetterTarget)
	switch {
	case err == nil && !target.allowsSource(q.Name):
		return wire.InvalidParameterValue.Errorf("%s: the %s of %q does not allow the queue %q", attrRedrive, attrAllow, target.Name, q.Name)
	case errors.Is(err, client.ErrNotFound):
		return wire.InvalidParameterValue.Errorf("%s: the dead-letter queue %q does not exist", attrRedrive, q.DeadLetterTarget)
	}
	return err
}

// compare returns an error if an existing queue differs from the wanted one in an attribute or tag that the
// caller has named.
func (c *call) compare(wanted *queue, in *createInput) error {
	existing, err := c.readQueue(wanted.Name)
	if err != nil {
		return err
	}
	existing.stored[attrRedrive] = wanted.stored[attrRedrive] // of an ARN, only the name counts
	for _, p := range in.Attributes {
		names := []string{p.Name}
		if !slices.Equal(existing.attributes(names, c.realm), wanted.attributes(names, c.realm)) {
			return wire.QueueNameExists.Errorf("the queue %q exists with another %s", wanted.Name, p.Name)
		}
	}
	if len(in.Tags) == 0 {
		return nil
	}
	tags, err := c.readTags(wanted.Name)
	if i := slices.IndexFunc(in.Tags, func(t tag) bool { return !slices.Contains(tags, t) }); err == nil && i >= 0 {
		return wire.QueueNameExists.Errorf("the queue %q exists without this value of the tag %q", wanted.Name, in.Tags[i].Key)
	}
	return err
}

func deleteQueue(c *call, in *queueRef) (any, error) {
	name, err := c.queueName(*in)
	if err != nil {
		return nil, err
	}
	defer c.cache.forget(name)
	return nil, door.DeleteQueue(c.context(), c.conn, name)
}

func purgeQueue(c *call, in *queueRef) (any, error) {
	name, err := c.queueName(*in)
	if err != nil {
		return nil, err
	}
	if isFIFO(name) {
		_, err = c.conn.Internal().PurgeQueueAndDedupIDs(c.context(), name)
		return nil, err
	}
	_, err = c.conn.Internal().PurgeQueueAndTaken(c.context(), name)
	return nil, err
}

type urlInput struct {
	QueueName string
	Account   string `json:"QueueOwnerAWSAccountId"` // as in a URL, only the name counts
}

func getQueueURL(c *call, in *urlInput) (any, error) {
	if in.QueueName == "" {
		return nil, missing("QueueName")
	}
	if err := possibleName(in.QueueName); err != nil {
		return nil, err
	}
	_, err := c.conn.Queue(c.context(), in.QueueName)
	return &queueRef{c.queueURL(in.QueueName)}, err
}

// currentQueue reads a queue without the cache.
func (c *call) currentQueue(ref queueRef) (*queue, error) {
	name, err := c.queueName(ref)
	if err != nil {
		return nil, err
	}
	return c.readQueue(name)
}

type getAttributesInput struct {
	queueRef
	AttributeNames []string `query:"AttributeName" max:"32"`
}

type attributeList struct {
	Attributes []pair `query:"Attribute" is:"map" max:"32"`
}

func getQueueAttributes(c *call, in *getAttributesInput) (any, error) {
	for _, name := range in.AttributeNames {
		if _, err := attributeNamed(name); err != nil && name != allAttributes {
			return nil, err
		}
	}
	q, err := c.currentQueue(in.queueRef)
	if err != nil {
		return nil, err
	}
	return &attributeList{q.attributes(in.AttributeNames, c.realm)}, nil
}

type setAttributesInput struct {
	queueRef
	attributeList
}

func setQueueAttributes(c *call, in *setAttributesInput) (any, error) {
	if len(in.Attributes) == 0 {
		return nil, missing("Attributes")
	}
	old, err := c.currentQueue(in.queueRef)
	if err != nil {
		return nil, err
	}
	q, err := old.with(in.Attributes)
	if err == nil {
		err = c.checkEncryption(q)
	}
	if err != nil {
		return nil, err
	}
	var flags []string
	for _, a := range queueAttributes {
		if slices.ContainsFunc(in.Attributes, named(a.name)) {
			flags = append(flags, a.setting)
		}
	}
	change := settings.Pick(settings.Of(&q.QueueInfo), flags...).Operation()
	change.SetLabels, change.RemoveLabels = q.labelsSince(old), q.labelsRemovedSince(old)
	change.SetLabels[sqsqueue.AttributeLabel+attrModified] = timestampNow()
	if slices.ContainsFunc(in.Attributes, named(attrRedrive)) {
		if err := c.checkTarget(q); err != nil {
			return nil, err
		}
		change.DeadLetterTarget = &q.DeadLetterTarget
	}
	if q.Rules != old.Rules {
		change.SetRules.MinAgeMs = q.Rules.MinAgeMs
	}
	defer c.cache.forget(q.Name)
	return nil, c.conn.ChangeQueue(c.context(), q.Name, change)
}
