package door

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/sys/webhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// firstBuffer is the most memory that a body gets before any of it has arrived. It counts as a part of the
// socket, so that acks and other small requests never wait for memory.
const firstBuffer = 16 << 10

var errTooLarge = Problemf(api.CodeTooLarge, "the body of a request has at most %d bytes (8 MiB)", MaxBodyBytes)

// Request is a request that the port has admitted. Only the goroutine of Door.Serve may use it, and
// what it returns is valid until Serve returns.
type Request struct {
	HTTP *http.Request
	// BaseURL is the scheme and host under which the caller reaches the port.
	BaseURL string

	port   *Port
	door   string
	socket *socket
	action string
	caller Caller // after the login

	input, answer           holding // memory of the body, and of the messages in the answer
	largeInput, largeAnswer holding // the same for a large message; without an account until then

	ctx     context.Context
	body    []byte
	bodyErr error
	read    bool
	undo    []func()
}

// Note names the route or action for the metrics. It must be a fixed name, not a text of the caller.
func (r *Request) Note(action string) { r.action = action }

// Context returns the context for calls of the client. It ends RequestTimeout after the first call of
// Context, or when the caller leaves.
func (r *Request) Context() context.Context {
	if r.ctx == nil {
		ctx, cancel := context.WithTimeout(r.HTTP.Context(), RequestTimeout)
		r.ctx, r.undo = ctx, append(r.undo, cancel)
	}
	return r.ctx
}

// detachedTime limits the work of a request after Detach.
const detachedTime = 10 * time.Minute

// Detach makes Context outlast the caller, for a change in several steps that must not stop halfway. The context
// has no deadline, so each call of the client gets its own RequestTimeout.
func (r *Request) Detach() {
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.HTTP.Context()))
	limit := time.AfterFunc(detachedTime, cancel)
	r.ctx, r.undo = ctx, append(r.undo, cancel, func() { limit.Stop() })
}

// Login returns the connection for the user of the request's token or certificate, or for the
// anonymous user.
func (r *Request) Login() (*client.Conn, error) {
	conn, err := r.connect(r.port.o.Node.Login(r.HTTP, r.door))
	if !r.read && r.HTTP.ContentLength != 0 {
		r.extendRead() // a password may have waited for its hash
	}
	return conn, err
}

// Identity returns the identity of a request that has logged in with a JWT, and otherwise the zero value.
func (r *Request) Identity() access.Identity { return r.caller.Principal.Identity }

// extendRead gives the caller RequestTimeout from now to send more. The body must not be complete yet, or the
// deadline would cancel the request.
func (r *Request) extendRead() {
	_ = r.socket.SetReadDeadline(time.Now().Add(RequestTimeout)) // if it is closed, reading fails
}

// LoginWithKey returns the connection for the user of an SQS key. verify reports whether the request
// was signed with a secret. An ID of another form than FerryMQ's, or none, is the anonymous user.
func (r *Request) LoginWithKey(keyID string, verify func(secret string) bool) (*client.Conn, error) {
	return r.connect(r.port.o.Node.LoginWithKey(r.HTTP, r.door, keyID, verify))
}

func (r *Request) connect(p access.Principal, refusal error) (*client.Conn, error) {
	if refusal != nil {
		return nil, refusal
	}
	// Browsers send Origin with every other method, and check the name themselves with TLS.
	reads := r.HTTP.Method == http.MethodGet || r.HTTP.Method == http.MethodHead
	if reads && r.HTTP.TLS == nil && p == (access.Principal{User: access.AnonymousUser}) && !webhost.Known(r.HTTP.Host, r.port.o.Hosts) {
		return nil, Problemf(api.CodeDenied, "without credentials or TLS, this port answers GET only under an IP address, a name without a dot, "+
			"or the host of --api-url or --advertise-client, and not under %q", r.HTTP.Host)
	}
	host, _, _ := net.SplitHostPort(r.HTTP.RemoteAddr)
	r.caller = Caller{Handler: r.door, Principal: p, Host: host}
	conn, release, err := r.port.pool.get(r.HTTP.Context(), r.caller)
	if err != nil {
		return nil, err
	}
	r.undo = append(r.undo, release)
	return conn, nil
}

// Body returns the body. It holds memory only for what has arrived, whatever length was announced.
func (r *Request) Body() ([]byte, error) {
	return r.readOnce(MaxBodyBytes, nil)
}

// BodyUpTo refuses a longer body without reading more of it than is needed to know that.
func (r *Request) BodyUpTo(most int64) ([]byte, error) {
	data, err := r.readOnce(int(most), nil)
	if err == errTooLarge {
		err = Problemf(api.CodeTooLarge, "the body of this request has at most %d bytes", most)
	}
	return data, err
}

// Message is like BodyUpTo for a body that is a message, and may be large. w is that of Door.Serve.
func (r *Request) Message(w http.ResponseWriter) ([]byte, error) {
	data, err := r.readOnce(r.MessageMax(), w)
	if err == errTooLarge {
		err = Problemf(api.CodeTooLarge, "the body of a message has at most %d bytes at this node: see --message-max", r.MessageMax())
	}
	if r.largeInput.bytes > 0 {
		r.largeInput.set(cap(data) + len(data))
	}
	return data, err
}

// MessageMax returns the node's --message-max.
func (r *Request) MessageMax() int { return r.port.o.MessageMax }

// TxMax returns the bytes of headers and bodies that the node accepts in a transaction.
func (r *Request) TxMax() int {
	if most := r.MessageMax(); most > api.MaxMessageBytes {
		return most + api.LargeHeaderBytes
	}
	return api.MaxOperationBytes
}

// readOnce returns the body, or errTooLarge. w is nil unless the body is a message.
func (r *Request) readOnce(limit int, w http.ResponseWriter) ([]byte, error) {
	if r.HTTP.ContentLength > int64(limit) {
		return nil, errTooLarge
	}
	if !r.read && r.HTTP.ContentLength != 0 {
		r.read = true
		r.body, r.bodyErr = r.readBody(limit, w)
		if !r.socket.work() && r.bodyErr == nil {
			r.bodyErr = Problemf(api.CodeTimeout, "the body came too slowly")
		}
	}
	return r.body, r.bodyErr
}

func (r *Request) readBody(limit int, w http.ResponseWriter) (body []byte, err error) {
	most := limit + 1 // one more byte shows that a body of unknown length is too large
	if n := r.HTTP.ContentLength; n > 0 {
		most = int(n)
	}
	body = make([]byte, 0, min(most, firstBuffer))
	r.socket.awaitCaller()
	defer r.unpinBody()
	for noted := 0; len(body) < most; {
		if len(body) == cap(body) {
			size := min(4*len(body), most)
			if w != nil && min(max(size, int(r.HTTP.ContentLength)), limit) > api.MaxMessageBytes {
				size, err = most, r.reserveLargeBody(w, most)
			} else {
				err = r.growBody(size - r.input.bytes)
			}
			if err != nil {
				return nil, err
			}
			body = append(make([]byte, 0, size), body...)
		}
		if len(body)-noted >= progressBytes {
			noted = len(body)
			r.socket.awaitCaller()
			if r.largeInput.bytes == 0 {
				r.extendRead()
			}
		}
		n, err := r.HTTP.Body.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		switch {
		case err == io.EOF && len(body) <= limit:
			return body, nil
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil, Problemf(api.CodeTimeout, "the body has not arrived within %v: nothing was done", transferTime(r.largeInput.bytes/2))
		case err != nil && err != io.EOF:
			return nil, Invalid("the body cannot be read: %v", err)
		}
	}
	if len(body) > limit {
		return nil, errTooLarge
	}
	return body, nil
}

func (r *Request) unpinBody() {
	if r.input.bytes > 0 {
		r.input.account.Pin(-r.input.bytes)
	}
}

// reserveLargeBody waits for all the memory of a large message, and of its copy on the way to the log. So
// half-read messages never wait for each other.
func (r *Request) reserveLargeBody(w http.ResponseWriter, bytes int) error {
	r.socket.work() // the caller is not slow meanwhile
	defer r.socket.awaitCaller()
	if err := r.ReserveLarge(2 * bytes); err != nil {
		return err
	}
	r.unpinBody()
	r.input.set(0)
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(transferTime(bytes))) // if it is closed, reading fails
	return nil
}

// ReserveLarge waits for the memory of a large message or transaction on its way to the log, and holds it until
// the request ends. A request may call it only once, because requests would otherwise wait for each other.
func (r *Request) ReserveLarge(bytes int) error {
	r.largeInput = r.holdingIn(&r.port.o.Budget.LargeIn)
	return r.largeInput.grow(r.HTTP.Context(), bytes)
}

// KeepLarge counts a large message of the answer, which the broker has reserved until now. The request must not
// ask for a further one, because requests would then wait for each other.
func (r *Request) KeepLarge(bytes int) {
	if r.largeAnswer.account == nil {
		r.largeAnswer = r.holdingIn(&r.port.o.Budget.LargeOut)
	}
	r.largeAnswer.set(r.largeAnswer.bytes + bytes)
}

// holdingIn opens an account until the end of the request.
func (r *Request) holdingIn(pool *budget.Pool) holding {
	account := pool.OpenBeside(r.socket.itself)
	r.undo = append(r.undo, account.Close)
	return holding{account: account, port: r.port}
}

// growBody waits for more memory for a body that is not whole yet.
func (r *Request) growBody(bytes int) error {
	r.socket.work() // the caller is not slow meanwhile
	defer r.socket.awaitCaller()
	if err := r.input.grow(r.HTTP.Context(), bytes); err != nil {
		return err
	}
	r.input.account.Pin(bytes)
	return nil
}

// Reserve waits for memory for the messages of an answer, and holds it until the request ends.
func (r *Request) Reserve(bytes int) error { return r.answer.grow(r.HTTP.Context(), bytes) }

// Borrow waits for memory for a short piece of work, and holds it while work runs. work gets the bytes that it
// may use: those wanted, but at most half of the pool for answers.
func (r *Request) Borrow(wanted int, work func(bytes int) error) error {
	bytes := int(min(int64(wanted), r.port.o.Budget.Deliveries.Limit()/2))
	defer r.answer.set(r.answer.bytes)
	if err := r.Reserve(bytes); err != nil {
		return err
	}
	return work(bytes)
}

func (r *Request) end() {
	for _, undo := range r.undo {
		undo()
	}
	r.input.set(0)
	r.answer.set(0)
	r.port.held.Add(-int64(r.largeInput.bytes + r.largeAnswer.bytes))
	r.socket.awaitCaller()
}
