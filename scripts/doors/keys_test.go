package doors

import (
	"encoding/json"
	"errors"
	"net/http"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// awsKeys returns what `ferry user aws-keys` prints for a credentials file.
func (s *site) awsKeys(t *testing.T, credentials string) aws.Credentials {
	var keys struct {
		ID     string `json:"access_key_id"`
		Secret string `json:"secret_access_key"`
	}
	require.NoError(t, json.Unmarshal([]byte(s.cluster.Ferry(t, credentials, "user", "aws-keys", "-o", "json")), &keys))
	return aws.Credentials{AccessKeyID: keys.ID, SecretAccessKey: keys.Secret}
}

func isForbidden(err error) bool {
	var answer interface{ HTTPStatusCode() int }
	return errors.As(err, &answer) && answer.HTTPStatusCode() == http.StatusForbidden
}

func TestKeysOfAUserWithTLS(t *testing.T) {
	t.Parallel()
	s := startServers(t, true)
	for _, queue := range []string{"orders", "payroll"} {
		require.NoError(t, s.admin.CreateQueue(t.Context(), queue, client.QueueSettings{}))
	}
	keys := s.awsKeys(t, s.cluster.AddUser(t, "shop", "--publish", "orders", "--consume", "orders"))
	send := func(keys aws.Credentials, queue string) error {
		url := s.api[0] + "/123456789012/" + queue
		_, err := newSDK(t, s.api[0], s.ca, keys).SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: &url, MessageBody: aws.String("x")})
		return err
	}

	t.Run("every node accepts them", func(t *testing.T) {
		for _, node := range s.api {
			d, sent := sqsDoor{newSDK(t, node, s.ca, keys)}, letter{Body: []byte("two chairs"), Header: map[string]string{"shop": "7"}}
			sent.ID = d.publish(t, "orders", sent)
			assert.Equal(t, sent, d.consume(t, "orders"))
		}
	})

	t.Run("the example for boto3 works with them", func(t *testing.T) {
		own := s.awsKeys(t, s.cluster.AddUser(t, "shipping", "--publish", "parcels", "--consume", "parcels", "--manage", "parcels"))
		example := start(t, []string{
			"FERRY_ENDPOINT=" + s.api[1], "FERRY_API_CA=" + s.ca, "AWS_ACCESS_KEY_ID=" + own.AccessKeyID, "AWS_SECRET_ACCESS_KEY=" + own.SecretAccessKey,
		}, python, examples+"sqs_boto3.py", "parcels", "a table")
		require.NoError(t, example.wait(t))
		example.await(t, "shipped a table")
	})

	t.Run("they have only the rights of the user", func(t *testing.T) {
		err := send(keys, "payroll")
		assert.True(t, isForbidden(err), "%v", err)
	})

	t.Run("other keys are refused", func(t *testing.T) {
		for _, other := range []aws.Credentials{devKeys, {AccessKeyID: keys.AccessKeyID, SecretAccessKey: "mistyped"}} {
			err := send(other, "orders")
			assert.True(t, isForbidden(err), "%s: %v", other.AccessKeyID, err)
		}
		s.awaitMessages(t, "orders", 0)
	})

	t.Run("they end with the user", func(t *testing.T) {
		require.NoError(t, send(keys, "orders"))
		s.cluster.Ferry(t, s.cluster.Credentials(), "user", "remove", "shop")
		assert.Eventually(t, func() bool { return isForbidden(send(keys, "orders")) }, patience, poll)
	})
}
