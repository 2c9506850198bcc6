package snstopic

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/table"
)

func TestArgumentsAreCheckedWhenWrittenAndOnlyTheirFilterWhenRead(t *testing.T) {
	for _, c := range []struct {
		arguments, refusal, newFeature string
		unreadable, filters            bool
	}{
		{arguments: `{}`},
		{arguments: `{"FilterPolicy":" { } ","RawMessageDelivery":"","revision":1,"endpoint":"arn:","RedrivePolicy":"{}"}`},
		{arguments: `{"FilterPolicy":"{\"a\":[1]}"}`, filters: true},
		{arguments: `{"FilterPolicy":{"a":[1]}}`, newFeature: "no text", filters: true},
		{arguments: `{"FilterPolicy":"{\"a\":[{\"wildcard\":\"*\"}]}"}`, newFeature: "wildcard", filters: true},
		{arguments: `{"FilterPolicy":"{\"a\":[2e9]}"}`, refusal: "not between", filters: true},
		{arguments: `{"FilterPolicy":"{\"a\":1}"}`, refusal: "array of values", unreadable: true},
		{arguments: `{"FilterPolicy":{"a":1}}`, refusal: "array of values", unreadable: true},
		{arguments: `{"FilterPolicy":["a"]}`, refusal: "not a JSON object", unreadable: true},
		{arguments: `{"FilterPolicy":null}`, refusal: "not a JSON object"},
		{arguments: `{"FilterPolicy":"{\"a\":[1]}","FilterPolicyScope":"body"}`, refusal: "MessageAttributes or MessageBody", unreadable: true, filters: true},
		{arguments: `{"FilterPolicyScope":"body"}`, refusal: "MessageAttributes or MessageBody"},
		{arguments: `{"Filterpolicy":"{}"}`, refusal: `"Filterpolicy" of a subscription is unknown`},
		{arguments: `{"RawMessageDelivery":true}`, refusal: "must be a text"},
		{arguments: `{"RawMessageDelivery":"yes"}`, refusal: "true or false"},
		{arguments: `{"RedrivePolicy":{"deadLetterTargetArn":"arn:aws:sqs:r:1:dead.fifo"}}`},
		{arguments: `{"RedrivePolicy":"{\"deadLetterTargetArn\" : \"arn:aws:sqs:r:1:dead\"}"}`},
		{arguments: `{"RedrivePolicy":"{\"a\":{\"deadLetterTargetArn\":\"arn:aws:sqs:r:1:dead\"}}"}`, refusal: "invalid arn"},
		{arguments: `{"RedrivePolicy":{"deadLetterTargetArn":"arn:aws:sqs:r:1:a b"}}`, refusal: "invalid arn"},
		{arguments: `{"RedrivePolicy":{"deadLetterTargetArn":"dead"}}`, refusal: "invalid arn"},
		{arguments: `{"RedrivePolicy":"{"}`, refusal: "RedrivePolicy is invalid: it is not valid JSON"},
		{arguments: `{"revision":"1"}`, refusal: "integer"},
		{arguments: `{"revision":1,"revision":2}`, refusal: "twice"},
	} {
		arguments, err := table.FromJSON([]byte(c.arguments))
		require.NoError(t, err, c.arguments)
		newFeature, err := Check(arguments)
		if c.refusal == "" {
			require.NoError(t, err, c.arguments)
		} else {
			require.ErrorContains(t, err, c.refusal, c.arguments)
		}
		require.Contains(t, newFeature, c.newFeature, c.arguments)
		require.Equal(t, c.newFeature == "", newFeature == "", c.arguments)
		f, err := ReadFilter(arguments)
		require.Equal(t, []bool{c.unreadable, c.filters}, []bool{err != nil, f.Policy != nil}, c.arguments)
	}
}
