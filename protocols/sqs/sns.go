package sqs

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/api"
)

// snsVersion is the first machine version with all that SNS needs.
const snsVersion = 10

// snsPage is the length of a page in the lists of SNS.
const snsPage = 100

var snsActions = map[string]action{
	"Publish":      decoded(publish),
	"PublishBatch": decoded(publishBatch),

	"CreateTopic":         decoded(createTopic),
	"DeleteTopic":         decoded(deleteTopic),
	"ListTopics":          decoded(listTopics),
	"GetTopicAttributes":  decoded(getTopicAttributes),
	"SetTopicAttributes":  decoded(setTopicAttributes),
	"TagResource":         decoded(tagTopic),
	"UntagResource":       decoded(untagTopic),
	"ListTagsForResource": decoded(listTopicTags),

	"Subscribe":                 decoded(subscribe),
	"Unsubscribe":               decoded(unsubscribe),
	"ListSubscriptions":         decoded(listSubscriptions),
	"ListSubscriptionsByTopic":  decoded(listSubscriptionsByTopic),
	"GetSubscriptionAttributes": decoded(getSubscriptionAttributes),
	"SetSubscriptionAttributes": decoded(setSubscriptionAttributes),

	"AddPermission":    refusePermission,
	"RemovePermission": refusePermission,
}

func (c *call) runSNS(body []byte) (result any, err error) {
	run := snsActions[c.action]
	if run == nil {
		return nil, wire.InvalidAction.Errorf("the SNS action %.80q is not supported: FerryMQ has only topics whose subscribers are SQS queues", c.action)
	}
	c.request.Note(c.action)
	if err = c.conn.RequireMachineVersion(c.context(), snsVersion); errors.Is(err, client.ErrUnsupported) {
		return nil, errUpgrade
	} else if err != nil {
		return nil, err
	}
	return run(c, body)
}

var errUpgrade = door.Problemf(api.CodeNoLeader, "SNS needs machine version %d: finish the upgrade of all nodes", snsVersion)

// snsCodes has SNS's code for each one of SQS that it lacks.
var snsCodes = map[wire.Code]wire.Code{
	wire.InvalidParameterValue: wire.InvalidParameter,
	wire.MissingParameter:      wire.InvalidParameter,
	wire.UnsupportedOperation:  wire.InvalidParameter,
	wire.QueueDoesNotExist:     wire.NotFound,
	wire.AccessDenied:          wire.AuthorizationError,
	wire.RequestThrottled:      wire.Throttling,
	wire.InternalFailure:       wire.InternalError,
}

// snsErrorOf is like errorOf, in the terms of SNS.
func snsErrorOf(err error) *wire.Error {
	e := *errorOf(err)
	if code, ok := snsCodes[e.Code]; ok {
		e.Code = code
	}
	e.Code.Query = e.Code.Name
	return &e
}

func invalid(format string, a ...any) error { return wire.InvalidParameter.Errorf(format, a...) }

func isTopicName(name string) bool {
	base := strings.TrimSuffix(name, sqsqueue.FIFOSuffix)
	return isName(base, api.MaxNameBytes) && !strings.Contains(base, ".") && client.CheckName(name) == nil
}

func (c *call) topicARN(name string) string { return "arn:aws:sns:" + c.realm + ":" + name }

// inSNSARN returns the parts behind arn:PARTITION:sns:REGION:ACCOUNT. There must be n: a topic, and perhaps a key.
func inSNSARN(parameter, arn string, n int) ([]string, error) {
	if arn == "" {
		return nil, missing(parameter)
	}
	if len(arn) <= maxARNBytes && isText(arn) {
		if parts := strings.Split(arn, ":"); len(parts) == 5+n && parts[0] == "arn" && parts[2] == "sns" && isTopicName(parts[5]) {
			return parts[5:], nil
		}
	}
	return nil, invalid("%s must be like arn:aws:sns:REGION:ACCOUNT:TOPIC%s, unlike %.120q", parameter, strings.Repeat(":ID", n-1), arn)
}

func topicInARN(parameter, arn string) (string, error) {
	parts, err := inSNSARN(parameter, arn, 1)
	if err != nil {
		return "", err
	}
	return parts[0], nil
}

// entry is an attribute of a topic or subscription.
type entry struct {
	Name  string `json:"key"`
	Value string `json:"value"`
}

type entryList struct {
	Attributes []entry `is:"map" max:"32"`
}

// entriesOf returns the attributes ordered by name.
func entriesOf(attributes map[string]string) *entryList {
	var list entryList
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		list.Attributes = append(list.Attributes, entry{name, attributes[name]})
	}
	return &list
}

// attributeChange has the parameters that set one attribute.
type attributeChange struct {
	AttributeName, AttributeValue string
}

// anyCase returns values that also accepts True, as some libraries write it.
func anyCase(values func(string) (string, error)) func(string) (string, error) {
	return func(text string) (string, error) { return values(strings.ToLower(text)) }
}

func jsonObjects(text string) (string, error) {
	if len(text) > api.MaxBindingArgumentBytes || !isText(text) || !json.Valid([]byte(text)) || strings.TrimSpace(text)[0] != '{' {
		return "", fmt.Errorf("must be a JSON object of at most %d bytes", api.MaxBindingArgumentBytes)
	}
	return text, nil
}

// attributeRules has, for each attribute that callers can set, a function that returns its valid value.
type attributeRules map[string]func(string) (string, error)

// check returns the attributes with their valid values. An empty value stands for the default.
func (rules attributeRules) check(owner string, list []entry) (map[string]string, error) {
	valid := map[string]string{}
	for _, e := range list {
		values := rules[e.Name]
		if values == nil {
			return nil, invalid("the attribute %.80q of a %s is unknown or not supported", e.Name, owner)
		}
		value, err := optional(values)(e.Value)
		if err != nil {
			return nil, invalid("the attribute %s: %s", e.Name, errorText(err))
		}
		valid[e.Name] = value
	}
	return valid, nil
}

func errorText(err error) string {
	if e, ok := errors.AsType[*wire.Error](err); ok {
		return e.Message
	}
	return err.Error()
}
