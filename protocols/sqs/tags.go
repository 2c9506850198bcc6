package sqs

import (
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
)

// Limits of SQS. Keys and values are counted in characters.
const (
	maxTags     = 50 // also in the tags of the lists
	maxTagKey   = 128
	maxTagValue = 256
)

// tag is stored in a label of its own, so that a change leaves the other tags alone.
type tag struct{ Key, Value string }

type tagList struct {
	Tags []tag `query:"Tag" is:"map" max:"50"`
}

func checkTags(tags []tag) error {
	for _, t := range tags {
		if t.Key == "" || utf8.RuneCountInString(t.Key) > maxTagKey || utf8.RuneCountInString(t.Value) > maxTagValue || !isText(t.Key+" "+t.Value) {
			return wire.InvalidParameterValue.Errorf("the tag %.80q: a key has 1 to %d characters, a value at most %d, and neither has control characters",
				t.Key, maxTagKey, maxTagValue)
		}
	}
	return nil
}

func tagLabels(tags []tag) map[string]string {
	labels := make(map[string]string, len(tags))
	for _, t := range tags {
		labels[sqsqueue.TagLabel+t.Key] = t.Value
	}
	return labels
}

// readTags returns the tags of a queue, ordered by key.
func (c *call) readTags(name string) (tags []tag, _ error) {
	labels, err := c.conn.QueueLabels(c.context(), name)
	for _, label := range slices.Sorted(maps.Keys(labels)) {
		if key, ok := strings.CutPrefix(label, sqsqueue.TagLabel); ok {
			tags = append(tags, tag{key, labels[label]})
		}
	}
	return tags, err
}

func listQueueTags(c *call, in *queueRef) (any, error) {
	name, err := c.queueName(*in)
	if err != nil {
		return nil, err
	}
	tags, err := c.readTags(name)
	return &tagList{tags}, err
}

type tagInput struct {
	queueRef
	tagList
}

func tagQueue(c *call, in *tagInput) (any, error) {
	name, err := c.queueName(in.queueRef)
	if err != nil {
		return nil, err
	}
	if len(in.Tags) == 0 {
		return nil, missing("Tags")
	}
	if err := checkTags(in.Tags); err != nil {
		return nil, err
	}
	old, err := c.readTags(name)
	if err != nil {
		return nil, err
	}
	if n := len(tagLabels(append(old, in.Tags...))); n > maxTags {
		return nil, wire.InvalidParameterValue.Errorf("the queue would have %d tags, and can have %d", n, maxTags)
	}
	return nil, changeLabels(c.context(), c.conn, name, client.OptionsChange{SetLabels: tagLabels(in.Tags)})
}

type untagInput struct {
	queueRef
	TagKeys []string `query:"TagKey" max:"50"`
}

func untagQueue(c *call, in *untagInput) (any, error) {
	name, err := c.queueName(in.queueRef)
	if err != nil {
		return nil, err
	}
	if len(in.TagKeys) == 0 {
		return nil, missing("TagKeys")
	}
	var change client.OptionsChange
	for _, key := range in.TagKeys {
		change.RemoveLabels = append(change.RemoveLabels, sqsqueue.TagLabel+key)
	}
	return nil, changeLabels(c.context(), c.conn, name, change)
}
