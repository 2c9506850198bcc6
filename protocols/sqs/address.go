package sqs

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/access"
)

// FerryMQ has no accounts and no regions. Of a URL or an ARN that a caller sends, only the name counts.
const (
	defaultAccount = "123456789012"
	defaultRegion  = "us-east-1"
	maxRegionBytes = 32
	maxARNBytes    = 400
)

// listsByURL reports whether a request is GET /?Action=ListQueues, the usual health check of ElasticMQ. No GET
// may change anything, because any website can make a browser send it.
func listsByURL(r *http.Request) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead) && r.URL.Path == "/" && r.URL.Query().Get("Action") == "ListQueues"
}

// queueOfRequest returns the queue in the path of a request, or "" for the path /. It refuses other
// requests that are not sent as SDKs send them.
func queueOfRequest(r *http.Request) (string, error) {
	switch {
	case listsByURL(r):
		return "", nil
	case r.Method != http.MethodPost:
		return "", wire.UnsupportedOperation.Errorf("SQS requests must use POST, not %.20s; the paths of the HTTP API begin with /v1/", r.Method)
	case r.URL.RawQuery != "":
		return "", wire.UnsupportedOperation.Errorf("signed URLs and other parameters in the URL are not supported: send them in the body")
	case r.URL.Path == "/":
		return "", nil
	}
	_, name, ok := strings.Cut(strings.Trim(r.URL.Path, "/"), "/")
	if !ok || strings.Contains(name, "/") {
		return "", wire.InvalidAddress.Errorf("the path of an SQS request is / or /ACCOUNT/QUEUE, not %.80q; "+
			"the paths of the HTTP API begin with /v1/", r.URL.Path)
	}
	return name, nil
}

// queueRef is the parameter of all actions on a queue.
type queueRef struct {
	QueueURL string `json:"QueueUrl"`
}

// queueName returns the name in the parameter QueueUrl, or else that in the path of the request.
func (c *call) queueName(ref queueRef) (string, error) {
	name := c.pathQueue
	switch url := strings.TrimSuffix(ref.QueueURL, "/"); {
	case ref.QueueURL != "":
		name = url[strings.LastIndexByte(url, '/')+1:]
	case name == "":
		return "", missing("QueueUrl")
	}
	return name, possibleName(name)
}

// possibleName returns an error if no queue can have the name.
func possibleName(name string) error {
	if client.CheckName(name) != nil {
		return wire.QueueDoesNotExist.Errorf("no queue has the name %.80q", name)
	}
	return nil
}

func (c *call) queueURL(name string) string { return c.request.BaseURL + "/" + c.Account + "/" + name }

// regionOf returns the region for the ARNs of an answer. It is that of the request's signature, so that
// a program finds the region that it has configured.
func regionOf(signed string) string {
	if signed == "" || len(signed) > maxRegionBytes || client.CheckName(signed) != nil {
		return defaultRegion
	}
	return signed
}

func arnOf(realm, name string) string { return "arn:aws:sqs:" + realm + ":" + name }

// nameInARN returns the last part of arn:PARTITION:sqs:REGION:ACCOUNT:NAME.
func nameInARN(arn string) (name string, ok bool) {
	parts := strings.SplitN(arn, ":", 6)
	if len(arn) > maxARNBytes || !isText(arn) || len(parts) < 6 || parts[0] != "arn" || parts[2] != "sqs" {
		return "", false
	}
	return parts[5], client.CheckName(parts[5]) == nil
}

type callerIdentity struct {
	Account, Arn string
	User         string `json:"UserId"`
}

// getCallerIdentity is an action of STS. Terraform calls it to learn the account for its ARNs.
func getCallerIdentity(c *call, _ *struct{}) (any, error) {
	user := cmp.Or(c.conn.User(), access.AnonymousUser)
	return &callerIdentity{c.Account, "arn:aws:iam::" + c.Account + ":user/" + user, user}, nil
}
