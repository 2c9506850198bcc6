package sqs

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/protocols/door/sigv4"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
)

// action decodes the parameters of a request and carries it out. Its result is one for wire.Form.Answer.
type action func(c *call, body []byte) (result any, err error)

var actions = map[string]action{
	"SendMessage":                  decoded(sendMessage),
	"SendMessageBatch":             decoded(sendMessageBatch),
	"ReceiveMessage":               decoded(receiveMessage),
	"DeleteMessage":                decoded(deleteMessage),
	"DeleteMessageBatch":           decoded(deleteMessageBatch),
	"ChangeMessageVisibility":      decoded(changeMessageVisibility),
	"ChangeMessageVisibilityBatch": decoded(changeMessageVisibilityBatch),

	"CreateQueue":                decoded(createQueue),
	"DeleteQueue":                decoded(deleteQueue),
	"PurgeQueue":                 decoded(purgeQueue),
	"GetQueueUrl":                decoded(getQueueURL),
	"GetQueueAttributes":         decoded(getQueueAttributes),
	"SetQueueAttributes":         decoded(setQueueAttributes),
	"ListQueues":                 decoded(listQueues),
	"ListDeadLetterSourceQueues": decoded(listDeadLetterSourceQueues),
	"ListQueueTags":              decoded(listQueueTags),
	"TagQueue":                   decoded(tagQueue),
	"UntagQueue":                 decoded(untagQueue),

	"StartMessageMoveTask":  decoded(startMessageMoveTask),
	"CancelMessageMoveTask": decoded(cancelMessageMoveTask),
	"ListMessageMoveTasks":  decoded(listMessageMoveTasks),

	"GetCallerIdentity": decoded(getCallerIdentity),
	"AddPermission":     refusePermission,
	"RemovePermission":  refusePermission,
}

func decoded[In any](run func(*call, *In) (any, error)) action {
	return func(c *call, body []byte) (any, error) {
		in := new(In)
		if err := c.form.Decode(body, in); err != nil {
			return nil, err
		}
		return run(c, in)
	}
}

// receivePause is how long a receive that is refused as busy waits for its answer.
const receivePause = 100 * time.Millisecond

// Options configure a Door.
type Options struct {
	// EncryptedDisks is the operator's statement that allows SqsManagedSseEnabled.
	EncryptedDisks bool
	// Account is in the URLs and ARNs of answers. "" means 123456789012.
	Account string
	// Filters is the memory for the parsed subscriptions of SNS topics. It is required.
	Filters *budget.Pool
}

// Handler answers the requests of SQS and SNS. It is safe for concurrent use.
type Handler struct {
	o      Options
	cache  queueCache
	topics *topicCache
}

// New returns the door of one node.
func New(o Options) *Handler {
	o.Account = cmp.Or(o.Account, defaultAccount)
	return &Handler{o: o, topics: newTopicCache(o.Filters)}
}

// Name returns the name of the door in the audit log and in metrics.
func (*Handler) Name() string { return "sqs" }

// Owns reports whether a request is for this door: all are, except those of the HTTP API.
func (*Handler) Owns(r *http.Request) bool { return !strings.HasPrefix(r.URL.Path, "/v1/") }

// Refuse writes an error in the form of the request.
func (*Handler) Refuse(w http.ResponseWriter, r *http.Request, err error) {
	door.SetRetryAfter(w, door.ProblemOf(err).RetryAfter)
	wire.FormOf(r.Header).Refuse(w, errorOf(err))
}

// Serve carries out a request and answers it.
func (h *Handler) Serve(w http.ResponseWriter, r *door.Request) {
	c := &call{Options: h.o, request: r, w: w, form: wire.FormOf(r.HTTP.Header), cache: &h.cache, topics: h.topics}
	result, err := c.run()
	switch {
	case c.answered:
	case err != nil && c.form.IsSNS():
		door.SetRetryAfter(w, door.ProblemOf(err).RetryAfter)
		c.form.Refuse(w, snsErrorOf(err))
	case err != nil && (c.action == "" || c.action == "ReceiveMessage") && errorOf(err).Code == wire.RequestThrottled:
		// A Celery worker exits if a receive gets the status 429. After 503 it asks again at once.
		time.Sleep(receivePause)
		p := *door.ProblemOf(err)
		p.Status = http.StatusServiceUnavailable
		h.Refuse(w, r.HTTP, &p)
	case err != nil:
		h.Refuse(w, r.HTTP, err)
	default:
		_ = c.answer(result) // the caller has left
	}
}

// call is one request.
type call struct {
	Options
	request *door.Request
	w       http.ResponseWriter
	form    wire.Form
	cache   *queueCache
	topics  *topicCache

	action    string
	pathQueue string // the queue in the path of the request, or ""
	realm     string // REGION:ACCOUNT, for ARNs
	conn      *client.Conn
	answered  bool
	forwards  int // sends to the targets of copyTo and moveTo
}

func (c *call) context() context.Context { return c.request.Context() }

func (c *call) run() (result any, err error) {
	if c.pathQueue, err = queueOfRequest(c.request.HTTP); err != nil {
		return nil, err
	}
	body, err := c.request.Body()
	if err != nil {
		return nil, err
	}
	c.form = c.form.Of(body)
	if err := c.login(body); err != nil {
		return nil, err
	}
	if r := c.request.HTTP; listsByURL(r) {
		c.action, body = "ListQueues", []byte(r.URL.RawQuery)
	} else if c.action, err = c.form.Action(c.request.HTTP.Header, body); err != nil {
		return nil, err
	}
	if c.form.IsSNS() {
		return c.runSNS(body)
	}
	run := actions[c.action]
	if run == nil {
		return nil, wire.InvalidAction.Errorf("SQS has no action %.80q", c.action)
	}
	c.request.Note(c.action)
	return run(c, body)
}

// login finds the user of the request. The signature is checked only for a key of FerryMQ, because the
// anonymous user has no secret.
func (c *call) login(body []byte) error {
	signature, err := sigv4.Parse(c.request.HTTP)
	if err != nil {
		return signatureError(err)
	}
	c.realm = regionOf(signature.Region) + ":" + c.Account
	var fault error
	c.conn, err = c.request.LoginWithKey(signature.KeyID, func(secret string) bool {
		if fault = signature.Check(time.Now()); fault == nil && !signature.Matches(secret, body) {
			fault = errWrongSignature
		}
		return fault == nil
	})
	if err != nil && fault != nil && errorOf(err).Code.Status == http.StatusForbidden {
		return signatureError(fault)
	}
	return err
}

var errWrongSignature = errors.New("the signature does not match: the key ID or the secret is wrong, the token was removed, " +
	"the nodes have different SQS keys, or a proxy has changed the request; ferry user aws-keys prints the keys")

func signatureError(err error) error {
	switch {
	case errors.Is(err, sigv4.ErrExpired):
		return wire.RequestExpired.Errorf("%v", err)
	case errors.Is(err, sigv4.ErrIncomplete):
		return wire.IncompleteSignature.Errorf("%v", err)
	}
	return wire.SignatureDoesNotMatch.Errorf("%v", err)
}

func (c *call) answer(result any) error {
	c.answered = true
	return c.form.Answer(c.w, c.action, result)
}
