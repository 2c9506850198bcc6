package sqs

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/snstopic/subscription"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	attrFIFOTopic  = "FifoTopic"
	attrTopicScope = "FifoThroughputScope"
	topicByGroup   = "MessageGroup"

	// defaultTopicBytes is the MaximumMessageSize of a topic that has none.
	defaultTopicBytes = 256 << 10
	// maxBytesVersion is the first machine version in which every door applies that attribute.
	maxBytesVersion = 11
)

var topicRules = withFeedback(attributeRules{
	"DisplayName":      displayNames,
	"Policy":           accessPolicies,
	"DeliveryPolicy":   jsonObjects,
	"SignatureVersion": words("1", "2"),
	"TracingConfig":    words("PassThrough", "Active"),
	attrMaxBytes:       numbers(sqsqueue.MinMessageLimit, sqsqueue.MaxMessageBytes),
	attrFIFOTopic:      anyCase(booleans),
	attrByContent:      anyCase(booleans),
	attrTopicScope:     words("Topic", topicByGroup),
	"KmsMasterKeyId":   noTopicKeys,
	attrArchive:        archivePolicies,
})

// withFeedback adds the attributes of delivery logs. Terraform switches them off in each new topic.
func withFeedback(rules attributeRules) attributeRules {
	for _, protocol := range []string{"Application", "Firehose", "HTTP", "Lambda", "SQS"} {
		for _, name := range []string{"SuccessFeedbackSampleRate", "SuccessFeedbackRoleArn", "FailureFeedbackRoleArn"} {
			rules[protocol+name] = noFeedback
		}
	}
	return rules
}

func noFeedback(text string) (string, error) {
	if text != "0" {
		return "", errors.New("delivery logs are not supported: use ferry trace")
	}
	return "", nil
}

func displayNames(text string) (string, error) {
	if !isLine(text) {
		return "", fmt.Errorf("must be one line of at most %d characters", maxLineCharacters)
	}
	return text, nil
}

func noTopicKeys(string) (string, error) {
	return "", errors.New("FerryMQ encrypts no files: encrypt the disks of the nodes")
}

// topic is an exchange with the label snstopic.Label. Its other labels have its attributes and tags.
type topic struct {
	name   string
	labels map[string]string
}

func (t topic) attribute(name string) string { return t.labels[sqsqueue.AttributeLabel+name] }

// maxBytes returns the size of the largest message with its attributes, and of a whole batch.
func (t topic) maxBytes() int {
	n, err := parseNumber(t.attribute(attrMaxBytes), sqsqueue.MinMessageLimit, sqsqueue.MaxMessageBytes)
	if err != nil { // it is not set, or a definitions file has set another text
		return defaultTopicBytes
	}
	return n
}

// check returns an error if the exchange is no topic, or if err says that there is no exchange.
func (t topic) check(err error) error {
	switch {
	case errors.Is(err, client.ErrNotFound):
		return wire.NotFound.Errorf("Topic does not exist: %q", t.name)
	case err == nil && t.labels[snstopic.Label] == "":
		return wire.NotFound.Errorf("Topic does not exist: %q is an exchange, but no topic of SNS", t.name)
	}
	return err
}

// readTopic needs any one right on the topic. It also returns the number of its bindings.
func (c *call) readTopic(name string) (t topic, bindings int, err error) {
	e, err := c.conn.Exchange(c.context(), name)
	t = topic{name, e.Labels}
	return t, e.Bindings, t.check(err)
}

func (c *call) topicOf(parameter, arn string) (topic, error) {
	name, err := topicInARN(parameter, arn)
	if err != nil {
		return topic{}, err
	}
	t, _, err := c.readTopic(name)
	return t, err
}

func isNotFound(err error) bool { return err != nil && snsErrorOf(err).Code == wire.NotFound }

// topicLabels returns the labels for the attributes of a topic. One with an empty value stands for the default.
func (c *call) topicLabels(name string, list []entry) (map[string]string, error) {
	attributes, err := topicRules.check("topic", list)
	if attributes[attrMaxBytes] != "" {
		err = c.conn.Internal().RequireMachineVersion(c.context(), maxBytesVersion)
	}
	if err == nil && attributes[attrArchive] != "" {
		err = c.checkArchived(name)
	}
	labels := map[string]string{}
	for attribute, value := range attributes {
		switch {
		case attribute == attrFIFOTopic && (value == "true") != isFIFO(name):
			return nil, errFIFOTopic
		case !isFIFO(name) && ((attribute == attrByContent && value == "true") || (attribute == attrTopicScope && value != "")):
			return nil, invalid("only a FIFO topic has the attribute %s", attribute)
		case attribute == attrByContent && value == "false":
			labels[sqsqueue.AttributeLabel+attribute] = ""
		case attribute != attrFIFOTopic: // the name says it
			labels[sqsqueue.AttributeLabel+attribute] = value
		}
	}
	return labels, err
}

var errFIFOTopic = invalid("Topic Name: a FIFO topic needs both a name that ends with .fifo and the attribute FifoTopic")

type topicRef struct {
	TopicARN string `json:"TopicArn"`
}

type topicTags struct {
	Tags []topicTag `max:"1000"` // more than maxTags have an error of their own
}

// topicTag has its value also if that is empty, because SDKs require it.
type topicTag struct {
	Key   string
	Value wire.Text
}

// labelsAfter returns the labels of the tags, or an error if the topic cannot have them beside its old labels.
func (l topicTags) labelsAfter(old map[string]string) (map[string]string, error) {
	var tags []tag
	for _, t := range l.Tags {
		tags = append(tags, tag{t.Key, string(t.Value)})
	}
	labels := tagLabels(tags)
	n := len(labels)
	for name := range old {
		if _, replaced := labels[name]; !replaced && strings.HasPrefix(name, sqsqueue.TagLabel) {
			n++
		}
	}
	if n > maxTags {
		return nil, wire.TagLimitExceeded.Errorf("the topic would have %d tags, and can have %d", n, maxTags)
	}
	return labels, checkTags(tags)
}

type createTopicInput struct {
	Name string
	entryList
	topicTags
	DataProtectionPolicy string
}

func createTopic(c *call, in *createTopicInput) (any, error) {
	switch {
	case !isTopicName(in.Name):
		return nil, invalid("Topic Name: the name of a topic has 1 to %d of A-Z a-z 0-9 _ -, and ends with .fifo for a FIFO topic, unlike %.200q", api.MaxNameBytes, in.Name)
	case isFIFO(in.Name) && !slices.ContainsFunc(in.Attributes, func(e entry) bool { return e.Name == attrFIFOTopic }):
		return nil, errFIFOTopic
	case in.DataProtectionPolicy != "":
		return nil, invalid("a DataProtectionPolicy is not supported")
	}
	wanted, err := c.topicLabels(in.Name, in.Attributes)
	tags, tagsErr := in.labelsAfter(nil)
	if err = cmp.Or(err, tagsErr); err != nil {
		return nil, err
	}
	archivePolicy := wanted[archiveLabel]
	delete(wanted, archiveLabel)
	// Libraries call CreateTopic to learn an ARN. That needs neither the right manage nor an entry in the log.
	e, err := c.conn.Exchange(c.context(), in.Name)
	if errors.Is(err, client.ErrNotFound) {
		labels := maps.Clone(wanted)
		maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })
		maps.Copy(labels, tags)
		labels[snstopic.Label] = "true"
		if _, err = c.conn.CreateExchange(c.context(), in.Name, client.Exchange{Type: client.ExchangeDirect, Labels: labels}); err == nil {
			e, err = c.conn.Exchange(c.context(), in.Name) // another caller may have been first
		}
	}
	if err != nil {
		return nil, err
	}
	if e.Labels[snstopic.Label] == "" {
		return nil, invalid("an exchange that is no topic of SNS has the name %q", in.Name)
	}
	if label := sqsqueue.AttributeLabel + attrMaxBytes; e.Labels[label] == "" && wanted[label] == strconv.Itoa(defaultTopicBytes) {
		delete(wanted, label)
	}
	maps.Copy(wanted, tags)
	for _, label := range slices.Sorted(maps.Keys(wanted)) {
		if e.Labels[label] != wanted[label] {
			return nil, errOtherTopic(label)
		}
	}
	return &topicRef{c.topicARN(in.Name)}, c.ensureArchive(topic{in.Name, e.Labels}, archivePolicy)
}

// errOtherTopic returns the error of CreateTopic for a topic that exists with another value of a label.
func errOtherTopic(label string) error {
	if key, isTag := strings.CutPrefix(label, sqsqueue.TagLabel); isTag {
		return invalid("Tags Reason: Topic already exists with different tags: it has another value of %q", key)
	}
	return invalid("Attributes Reason: Topic already exists with different attributes: it has another %s", strings.TrimPrefix(label, sqsqueue.AttributeLabel))
}

func deleteTopic(c *call, in *topicRef) (any, error) {
	t, err := c.topicOf("TopicArn", in.TopicARN)
	if err == nil {
		err = c.checkNoArchive(t)
	}
	if err == nil {
		err = c.conn.DeleteExchange(c.context(), t.name)
	}
	if isNotFound(err) {
		return nil, nil
	}
	return nil, err
}

// snsPaging has the parameter of a list. A token has the last topic of the page before, or the first subscription of
// the next page, in base64.
type snsPaging struct{ NextToken string }

func tokenOf(topic, key string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(topic + ":" + key))
}

// position returns what tokenOf has got, or nothing for the first page.
func (p snsPaging) position() (topic, key string, _ error) {
	text, err := base64.RawURLEncoding.DecodeString(p.NextToken)
	topic, key, _ = strings.Cut(string(text), ":")
	if p.NextToken != "" && (err != nil || !isTopicName(topic) || len(key) > api.MaxBindingKeyBytes) {
		return "", "", invalid("%.80q is not the NextToken of an earlier page", p.NextToken)
	}
	return topic, key, nil
}

// topicsAfter lists the names of the topics that the user may see.
func (c *call) topicsAfter(name string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for e, err := range c.conn.Exchanges(c.context(), "", client.After(name)) {
			if (err != nil || (e.Labels[snstopic.Label] != "" && isTopicName(e.Name))) && !yield(e.Name, err) {
				return
			}
		}
	}
}

type topicList struct {
	Topics []topicRef
	snsPaging
}

func listTopics(c *call, in *snsPaging) (any, error) {
	last, _, err := in.position()
	if err != nil {
		return nil, err
	}
	list := &topicList{Topics: []topicRef{}}
	for name, err := range c.topicsAfter(last) {
		if err != nil {
			return nil, err
		}
		if len(list.Topics) == snsPage {
			list.NextToken = tokenOf(last, "")
			break
		}
		list.Topics, last = append(list.Topics, topicRef{c.topicARN(name)}), name
	}
	return list, nil
}

func getTopicAttributes(c *call, in *topicRef) (any, error) {
	t, err := c.topicOf("TopicArn", in.TopicARN)
	if err != nil {
		return nil, err
	}
	subscriptions := 0
	for _, err := range subscription.List(c.context(), c.conn, t.name, "") {
		if err != nil {
			return nil, err
		}
		subscriptions++
	}
	all := map[string]string{
		"TopicArn": c.topicARN(t.name), "Owner": c.Account, "DisplayName": "", "Policy": c.defaultPolicy(t.name),
		"SubscriptionsConfirmed": strconv.Itoa(subscriptions), "SubscriptionsPending": "0", "SubscriptionsDeleted": "0",
	}
	if isFIFO(t.name) {
		all[attrFIFOTopic], all[attrByContent] = "true", "false"
	}
	for name := range topicRules {
		if value := t.attribute(name); value != "" {
			all[name] = value
		}
	}
	if err := c.addArchive(t, all); err != nil {
		return nil, err
	}
	return entriesOf(all), nil
}

// defaultPolicy returns a Policy for a topic that has none, because Terraform parses it.
func (c *call) defaultPolicy(topic string) string {
	return `{"Version":"2008-10-17","Statement":[{"Effect":"Allow","Principal":{"AWS":"arn:aws:iam::` + c.Account + `:root"},` +
		`"Action":"SNS:*","Resource":"` + c.topicARN(topic) + `"}]}`
}

type setTopicInput struct {
	topicRef
	attributeChange
}

func setTopicAttributes(c *call, in *setTopicInput) (any, error) {
	t, err := c.topicOf("TopicArn", in.TopicARN)
	if err != nil {
		return nil, err
	}
	labels, err := c.topicLabels(t.name, []entry{{in.AttributeName, in.AttributeValue}})
	if err != nil {
		return nil, err
	}
	if in.AttributeName == attrArchive {
		return nil, c.setArchive(t, labels[archiveLabel])
	}
	if label := sqsqueue.AttributeLabel + in.AttributeName; labels[label] == "" {
		return nil, c.relabel(t, nil, []string{label})
	}
	return nil, c.relabel(t, labels, nil)
}

func (c *call) relabel(t topic, set map[string]string, remove []string) error {
	var labels []api.Label
	for _, name := range slices.Sorted(maps.Keys(set)) {
		labels = append(labels, api.Label{Name: name, Value: set[name]})
	}
	return t.check(c.conn.Internal().RelabelExchange(c.context(), t.name, labels, remove))
}

type taggedRef struct {
	ResourceARN string `json:"ResourceArn"`
}

func (c *call) taggedTopic(ref taggedRef) (topic, error) {
	t, err := c.topicOf("ResourceArn", ref.ResourceARN)
	if isNotFound(err) {
		err = wire.TaggedNotFound.Errorf("%s", errorText(err))
	}
	return t, err
}

type tagTopicInput struct {
	taggedRef
	topicTags
}

func tagTopic(c *call, in *tagTopicInput) (any, error) {
	t, err := c.taggedTopic(in.taggedRef)
	if err != nil {
		return nil, err
	}
	labels, err := in.labelsAfter(t.labels)
	if err != nil {
		return nil, err
	}
	return &struct{}{}, c.relabel(t, labels, nil)
}

type untagTopicInput struct {
	taggedRef
	TagKeys []string `max:"50"`
}

func untagTopic(c *call, in *untagTopicInput) (any, error) {
	t, err := c.taggedTopic(in.taggedRef)
	if err != nil {
		return nil, err
	}
	var labels []string
	for _, key := range in.TagKeys {
		if _, has := t.labels[sqsqueue.TagLabel+key]; has {
			labels = append(labels, sqsqueue.TagLabel+key)
		}
	}
	return &struct{}{}, c.relabel(t, nil, labels)
}

func listTopicTags(c *call, in *taggedRef) (any, error) {
	t, err := c.taggedTopic(*in)
	list := &topicTags{Tags: []topicTag{}}
	for _, label := range slices.Sorted(maps.Keys(t.labels)) {
		if key, ok := strings.CutPrefix(label, sqsqueue.TagLabel); ok {
			list.Tags = append(list.Tags, topicTag{key, wire.Text(t.labels[label])})
		}
	}
	return list, err
}
