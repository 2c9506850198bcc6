package doortest

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
)

var snsResult = regexp.MustCompile(`<(?:TopicArn|SubscriptionArn|MessageId)>([^<]*)<`)

// SNS calls an action of SNS on a node without users. The names and values of its parameters take turns. It returns
// the first ARN or MessageId in the answer.
func (n *Node) SNS(action string, parameters ...string) string {
	n.t.Helper()
	values := url.Values{"Action": {action}, "Version": {"2010-03-31"}}
	for pair := range slices.Chunk(parameters, 2) {
		values.Set(pair[0], pair[1])
	}
	response, err := n.Client.PostForm(n.URL, values)
	check(n.t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	check(n.t, err)
	if response.StatusCode != http.StatusOK {
		n.t.Fatalf("%s: %s", action, text)
	}
	if found := snsResult.FindSubmatch(text); found != nil {
		return string(found[1])
	}
	return ""
}

// Subscribe subscribes a queue to a topic of SNS, and returns the ARN of the subscription. The names and values of
// its attributes take turns.
func (n *Node) Subscribe(topicARN, queue string, attributes ...string) string {
	n.t.Helper()
	parameters := []string{"TopicArn", topicARN, "Protocol", "sqs", "Endpoint", "arn:aws:sqs:us-east-1:123456789012:" + queue}
	for i := 0; i < len(attributes); i += 2 {
		entry := fmt.Sprint("Attributes.entry.", i/2+1)
		parameters = append(parameters, entry+".key", attributes[i], entry+".value", attributes[i+1])
	}
	return n.SNS("Subscribe", parameters...)
}
