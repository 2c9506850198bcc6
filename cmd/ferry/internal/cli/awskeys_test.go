package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/door/sigv4"
	"github.com/ferrymq/ferrymq/server/secure"
)

// createSigned creates a queue through the SQS door, and returns the status and the body of the answer.
func createSigned(t *testing.T, n *doortest.Node, keyID, secret, queue string) (int, string) {
	t.Helper()
	body, now := fmt.Sprintf(`{"QueueName":%q}`, queue), time.Now().UTC()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, n.URL+"/", strings.NewReader(body))
	require.NoError(t, err)
	r.Header.Set("Content-Type", "application/x-amz-json-1.0")
	r.Header.Set("X-Amz-Target", "AmazonSQS.CreateQueue")
	r.Header.Set("X-Amz-Date", now.Format("20060102T150405Z"))
	header := fmt.Sprintf("AWS4-HMAC-SHA256 Credential=%s/%s/us-east-1/sqs/aws4_request, SignedHeaders=host;x-amz-date;x-amz-target, Signature=", keyID, now.Format("20060102"))
	r.Header.Set("Authorization", header+strings.Repeat("0", 64))
	signature, err := sigv4.Parse(r)
	require.NoError(t, err)
	r.Header.Set("Authorization", header+signature.Sum(secret, []byte(body)))
	answer, err := n.Client.Do(r)
	require.NoError(t, err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	require.NoError(t, err)
	return answer.StatusCode, string(text)
}

func TestAWSKeysSignRequestsWithTheRightsOfTheirToken(t *testing.T) {
	t.Parallel()
	n, file := doortest.StartSecure(t), filepath.Join(t.TempDir(), "shop.cred")
	run := func(code int, line string) ran {
		t.Helper()
		r := ferry(t, map[string]string{credentialsVariable: secure.Folder(filepath.Dir(n.Config.Secure)).Admin()}, "", strings.Fields(line)...)
		require.Equal(t, code, r.code, "%s: %s", line, r.err)
		return r
	}
	run(ExitOK, "user add shop --manage orders --out "+file)
	require.Contains(t, run(ExitRefused, "user aws-keys").err, "keys belong to a token")
	run(ExitUsage, "user aws-keys --profile a]b")

	var keys view.AWSKeys
	ask := "user aws-keys --credentials " + file
	require.NoError(t, json.Unmarshal([]byte(run(ExitOK, ask+" -o json").out), &keys))
	id, secret := keys.AccessKeyID, keys.SecretAccessKey
	require.Equal(t, "export AWS_ACCESS_KEY_ID="+id+"\nexport AWS_SECRET_ACCESS_KEY="+secret+"\n", run(ExitOK, ask).out)
	require.Equal(t, "\n[shop]\naws_access_key_id = "+id+"\naws_secret_access_key = "+secret+"\n", run(ExitOK, ask+" --profile shop").out)

	want := func(status int, text, keyID, secret, queue string) {
		t.Helper()
		got, body := createSigned(t, n, keyID, secret, queue)
		require.Equal(t, status, got, body)
		require.Contains(t, body, text)
	}
	want(http.StatusOK, "/orders", id, secret, "orders")
	want(http.StatusForbidden, "lacks the right manage", id, secret, "other")
	want(http.StatusForbidden, "SignatureDoesNotMatch", id, "wrong", "orders")
	want(http.StatusForbidden, "ferry user aws-keys", "dummy", "dummy", "orders")
	run(ExitOK, "user token shop --remove "+strings.TrimPrefix(id, "shop."))
	want(http.StatusForbidden, "", id, secret, "orders")
}
