//go:build e2e && linux

package overload

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// largeNotifications lets 100 publishers of SNS send 1 MiB each. A filter decodes the body, and the topic stores it
// both raw and in an envelope.
func largeNotifications(s *scene) {
	const publishers, account = 100, ":us-east-1:123456789012:"
	request := func(action string, form url.Values, attributes ...string) []byte {
		for i := 0; i < len(attributes); i += 2 {
			form.Set(fmt.Sprint("Attributes.entry.", i/2+1, ".key"), attributes[i])
			form.Set(fmt.Sprint("Attributes.entry.", i/2+1, ".value"), attributes[i+1])
		}
		return []byte("Version=2010-03-31&Action=" + action + "&" + form.Encode())
	}
	send := func(body []byte) error {
		l, err := s.connect(dial)
		if err == nil {
			_, err = l.(sqsLink).call(s.ctx, http.MethodPost, "/", http.Header{}, body)
		}
		return err
	}
	require.NoError(s.t, send(request("CreateTopic", url.Values{"Name": {exchange}}, "MaximumMessageSize", fmt.Sprint(1<<20))))
	topic := "arn:aws:sns" + account + exchange
	subscribe := func(queue string, attributes ...string) {
		require.NoError(s.t, s.admin.CreateQueue(s.ctx, queue, client.QueueSettings{}))
		form := url.Values{"TopicArn": {topic}, "Protocol": {"sqs"}, "Endpoint": {"arn:aws:sqs" + account + queue}}
		require.NoError(s.t, send(request("Subscribe", form, attributes...)))
	}
	subscribe("raw", "RawMessageDelivery", "true")
	subscribe("wrapped", "FilterPolicy", `{"paid":[true]}`, "FilterPolicyScope", "MessageBody")

	text := `{"paid":true,"items":["` + strings.Repeat(`a chair","`, (1<<20-30)/10) + `"]}`
	received, publish := s.consume([]string{"raw", "wrapped"}), request("Publish", url.Values{"TopicArn": {topic}, "Message": {text}})
	s.each(publishers, func(int) error { return send(publish) })
	s.await(received, 2*publishers)
}
