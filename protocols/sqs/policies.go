package sqs

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
)

// Limits of SQS.
const (
	maxAllowedSources = 10
	maxPolicyBytes    = 20 << 10
)

const useRights = "give rights to users with ferry user grant"

// parsePolicy reads a JSON object that has no other fields than those of P.
func parsePolicy[P any](text, fields string) (p P, _ error) {
	if len(text) > maxPolicyBytes || !isText(text) || !json.Valid([]byte(text)) {
		return p, fmt.Errorf("must be JSON of at most %d bytes", maxPolicyBytes)
	}
	d := json.NewDecoder(strings.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(&p); err != nil {
		return p, fmt.Errorf("must have %s: %.200v", fields, err)
	}
	return p, nil
}

type redrivePolicy struct {
	Target string      `json:"deadLetterTargetArn"`
	Count  json.Number `json:"maxReceiveCount,omitempty"` // a caller may put it in quotes
}

func redrivePolicyOf(q *queue, realm string) string {
	if q.DeadLetterTarget == "" {
		return ""
	}
	p := redrivePolicy{Target: cmp.Or(q.stored[attrRedrive], arnOf(realm, "")) + q.DeadLetterTarget}
	if limit := q.Settings.FailureLimit; limit != client.FailureLimitUnlimited {
		p.Count = json.Number(strconv.Itoa(limit))
	}
	text, _ := json.Marshal(p) // a string and a number
	return string(text)
}

// setRedrivePolicy sets the failure limit and the dead-letter target. An empty policy removes both.
func setRedrivePolicy(q *queue, value string) error {
	p, err := parsePolicy[redrivePolicy](cmp.Or(value, "{}"), "deadLetterTargetArn and maxReceiveCount")
	if err != nil {
		return err
	}
	if p == (redrivePolicy{}) {
		q.DeadLetterTarget, q.Settings.FailureLimit = "", client.FailureLimitUnlimited
		delete(q.stored, attrRedrive)
		return nil
	}
	limit, err := parseNumber(p.Count.String(), 1, sqsqueue.MaxReceiveCount)
	if err != nil {
		return fmt.Errorf("maxReceiveCount %w", err)
	}
	target, ok := nameInARN(p.Target)
	switch {
	case !ok:
		return errors.New("deadLetterTargetArn must be the QueueArn of a queue")
	case target == q.Name:
		return errors.New("a queue cannot be its own dead-letter queue")
	case isFIFO(target) != q.fifo():
		return errors.New("a queue and its dead-letter queue must both be FIFO queues, or both standard queues")
	}
	q.DeadLetterTarget, q.Settings.FailureLimit = target, limit
	q.stored[attrRedrive] = strings.TrimSuffix(p.Target, target)
	return nil
}

// arnPrefixes checks the label of a RedrivePolicy: the ARN as it was written, without the name. Terraform waits
// until it reads the same region and account. The name may be changed by other clients, or hidden from the user.
func arnPrefixes(text string) (string, error) {
	if name, _ := nameInARN(text + "q"); name != "q" {
		return "", errors.New("must be the beginning of an ARN")
	}
	return text, nil
}

// allowPolicy says which queues may name a queue in their RedrivePolicy.
type allowPolicy struct {
	Permission string   `json:"redrivePermission"`
	Sources    []string `json:"sourceQueueArns"`
}

const (
	allowAll     = "allowAll"
	denyAll      = "denyAll"
	allowByQueue = "byQueue"
)

func allowPolicies(text string) (string, error) {
	p, err := parsePolicy[allowPolicy](text, "redrivePermission")
	switch {
	case err != nil:
		return "", err
	case p.Permission != allowAll && p.Permission != denyAll && p.Permission != allowByQueue:
		return "", fmt.Errorf("redrivePermission must be %s, %s or %s", allowAll, denyAll, allowByQueue)
	case len(p.Sources) > maxAllowedSources || slices.ContainsFunc(p.Sources, func(arn string) bool { _, ok := nameInARN(arn); return !ok }):
		return "", fmt.Errorf("sourceQueueArns must be the QueueArn of at most %d queues", maxAllowedSources)
	}
	return text, nil
}

// allowsSource reports whether a queue may have q as its dead-letter queue.
func (q *queue) allowsSource(source string) bool {
	p := allowPolicy{Permission: allowAll}
	_ = json.Unmarshal([]byte(q.stored[attrAllow]), &p) // it is valid or missing
	return p.Permission == allowAll ||
		(p.Permission == allowByQueue && slices.ContainsFunc(p.Sources, func(arn string) bool { return strings.HasSuffix(arn, ":"+source) }))
}

// accessPolicies accepts a Policy that only allows. It is stored and grants nothing. One that denies would
// claim a protection.
func accessPolicies(text string) (string, error) {
	p, err := parsePolicy[struct{ Version, ID, Statement any }](text, "a Statement")
	statements, isList := p.Statement.([]any)
	if !isList && p.Statement != nil {
		statements = []any{p.Statement}
	}
	for _, s := range statements {
		if fields, _ := s.(map[string]any); fields["Effect"] != "Allow" {
			return "", wire.UnsupportedOperation.Errorf("a Policy is not enforced, so each statement must have the Effect Allow: %s", useRights)
		}
	}
	return text, err
}

func refusePermission(c *call, _ []byte) (any, error) {
	return nil, wire.UnsupportedOperation.Errorf("%s is not supported: %s", c.action, useRights)
}
