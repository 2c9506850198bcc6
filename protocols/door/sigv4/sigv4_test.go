package sigv4

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// botocore made both signatures.
const (
	credential = "AWS4-HMAC-SHA256 Credential=shop.0a1b2c3d/20260102/eu-west-1/sqs/aws4_request, "
	ofJSON     = credential + "SignedHeaders=content-type;host;x-amz-date;x-amz-target;x-note, " +
		"Signature=263a67bec19228ad9f3e7ae56fdc3511701bb78487f93815cf9a3f71ca3426e8"
	ofQuery = credential + "SignedHeaders=host;x-amz-date, Signature=0e012a014bd50b66434c935aefb65ed80f318feb037175aa265f9227dcfdcb83"
)

var signedAt = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func jsonRequest() *http.Request {
	r := httptest.NewRequest(http.MethodPost, "http://127.0.0.1:7703/", nil)
	r.Header = http.Header{
		"Authorization": {ofJSON}, "X-Amz-Date": {"20260102T030405Z"}, "X-Note": {"a   b"},
		"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS.ListQueues"},
	}
	return r
}

func parse(t *testing.T, r *http.Request) Signature {
	s, err := Parse(r)
	require.NoError(t, err)
	return s
}

func TestSignaturesOfAnSDKMatch(t *testing.T) {
	s := parse(t, jsonRequest())
	assert.Equal(t, []string{"shop.0a1b2c3d", "eu-west-1"}, []string{s.KeyID, s.Region})
	require.NoError(t, s.Check(signedAt))
	assert.True(t, s.Matches("secret", []byte("{}")))

	// Celery adds Content-Type after it has signed.
	r := httptest.NewRequest(http.MethodPost, "https://mq.example/123456789012/a%24b.fifo", nil)
	r.Header = http.Header{"Authorization": {ofQuery}, "X-Amz-Date": {"20260102T030405Z"}, "Content-Type": {"text/plain"}}
	require.NoError(t, parse(t, r).Check(signedAt))
	assert.True(t, parse(t, r).Matches("secret", []byte("Action=ReceiveMessage")))
}

func TestAChangedRequestDoesNotMatch(t *testing.T) {
	assert.False(t, parse(t, jsonRequest()).Matches("other", []byte("{}")))
	assert.False(t, parse(t, jsonRequest()).Matches("secret", []byte("{ }")))
	for name, change := range map[string]func(*http.Request){
		"host":          func(r *http.Request) { r.Host = "127.0.0.1:7713" },
		"path":          func(r *http.Request) { r.URL.Path = "/1/q" },
		"query":         func(r *http.Request) { r.URL.RawQuery = "a=b" },
		"date":          func(r *http.Request) { r.Header.Set("X-Amz-Date", "20260102T030406Z") },
		"action":        func(r *http.Request) { r.Header.Set("X-Amz-Target", "AmazonSQS.PurgeQueue") },
		"second action": func(r *http.Request) { r.Header.Add("X-Amz-Target", "AmazonSQS.PurgeQueue") },
	} {
		r := jsonRequest()
		change(r)
		assert.False(t, parse(t, r).Matches("secret", []byte("{}")), name)
	}
}

func TestTheDateMustBeWithin15Minutes(t *testing.T) {
	s := parse(t, jsonRequest())
	for _, sign := range []time.Duration{1, -1} {
		assert.NoError(t, s.Check(signedAt.Add(sign*MaxSkew)))
		assert.ErrorIs(t, s.Check(signedAt.Add(sign*(MaxSkew+time.Second))), ErrExpired)
	}
	r := jsonRequest()
	r.Header.Del("X-Amz-Date")
	assert.ErrorContains(t, parse(t, r).Check(signedAt), "X-Amz-Date")
	r.Header.Set("Date", signedAt.Format(http.TimeFormat))
	assert.NoError(t, parse(t, r).Check(signedAt))
}

func TestASignatureThatCoversTooLittleIsRefused(t *testing.T) {
	for _, c := range []struct{ old, new, names string }{
		{"host;", "", "lacks host"},
		{"x-amz-target;", "", "lacks x-amz-target"},
		{"host;", "host;host;", "different names"},
		{"/sqs/", "/s3/", "Credential"},
		{"/20260102/", "/20260101/", "Credential"},
		{"/eu-west-1", "", "Credential"},
		{", Signature=", ", Sum=", "Signature"},
		{"AWS4-HMAC-SHA256", "Bearer", "AWS4-HMAC-SHA256"},
		{"x-note", strings.Repeat("x", maxHeaderBytes), "at most"},
	} {
		r := jsonRequest()
		r.Header.Set("Authorization", strings.Replace(ofJSON, c.old, c.new, 1))
		s, err := Parse(r)
		if err == nil {
			err = s.Check(signedAt)
		}
		assert.ErrorIs(t, err, ErrIncomplete, c.old)
		assert.ErrorContains(t, err, c.names)
	}
}

func TestARequestWithoutASignatureHasNoKey(t *testing.T) {
	s := parse(t, httptest.NewRequest(http.MethodPost, "/", nil))
	assert.Empty(t, s.KeyID)
	assert.ErrorIs(t, s.Check(signedAt), ErrIncomplete)
}

func FuzzParse(f *testing.F) {
	f.Add(ofJSON, "20260102T030405Z")
	f.Add(ofQuery, "")
	f.Fuzz(func(t *testing.T, authorization, date string) {
		r := jsonRequest()
		r.Header.Set("Authorization", authorization)
		r.Header.Set("X-Amz-Date", date)
		if s, err := Parse(r); err == nil && s.Check(signedAt) == nil {
			require.False(t, s.Matches("a secret that signed nothing", []byte("{}")))
		}
	})
}
