package door

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Limits of a request.
const (
	// RequestTimeout is the time for each of these: to send a request, for the work on it besides the
	// wait of a take, and to read the answer. Sending and reading get it again after each progressBytes,
	// except for a large message, which holds all its memory from the start.
	RequestTimeout = 10 * time.Second
	headerTimeout  = 5 * time.Second
	idleTimeout    = 2 * time.Minute
	headerBytes    = 32 << 10  // with the URL
	headersMax     = 200       // names; each takes more memory than its bytes
	largeRate      = 256 << 10 // bytes of a large message for which a caller gets another second
	stopTimeout    = time.Second
)

// transferTime returns the time to send a request or to read an answer, with so many bytes of a large message.
func transferTime(large int) time.Duration {
	return RequestTimeout + time.Duration(large/largeRate)*time.Second
}

// Handler translates the requests of one protocol.
type Handler interface {
	// Name returns the name in the audit log, in metrics and in the list of connections.
	Name() string
	// Owns reports whether a request is for this door. The last door of a port gets all others.
	Owns(r *http.Request) bool
	Serve(w http.ResponseWriter, r *Request)
	// Refuse answers with an error in the form of the protocol. It must not read the body.
	Refuse(w http.ResponseWriter, r *http.Request, err error)
}

// WebHandler is a door for browsers. It gets requests with the header Origin, and must itself refuse those that a
// foreign website has caused.
type WebHandler interface {
	Handler
	ChecksOrigin()
}

// FromAWS reports whether a request is from an SQS client, whose endpoint may have any path, such as /api/sqs.
func FromAWS(r *http.Request) bool {
	return r.Header.Get("X-Amz-Target") != "" || r.Header.Get("X-Amz-Date") != ""
}

// Node is the node of a port. Its errors are those of the client, or a *Problem.
type Node interface {
	// Login returns the user of a request's token or certificate, or the anonymous user.
	Login(r *http.Request, door string) (access.Principal, error)
	// LoginWithKey returns the user of an SQS key, if verify accepts its secret.
	LoginWithKey(r *http.Request, door, keyID string, verify func(secret string) bool) (access.Principal, error)
	// Connect returns a connection inside of the process.
	Connect(context.Context, Caller, ...client.Option) (*client.Conn, error)
}

// Options configure a Port.
type Options struct {
	Doors []Handler
	Node  Node
	// Connections limits the connections of callers.
	Connections int
	// MessageMax is the node's --message-max.
	MessageMax int
	// Budget is the node's. Nil: that of a node without a memory limit.
	Budget *budget.Budget
	// URL is how programs reach the port; "": by the scheme and host of each request.
	URL string
	// Hosts are the names, beside localhost and IP addresses, under which anonymous callers may read
	// without TLS.
	Hosts []string
	// Encrypt adds TLS to a listener; nil: there is none. With RequireTLS, plain requests are refused.
	Encrypt    func(net.Listener) net.Listener
	RequireTLS bool
	// BehindProxy says that a proxy may end TLS. Without URL, X-Forwarded-Proto then gives the scheme of URLs.
	BehindProxy bool
	Logger      *slog.Logger
}

// Port is the HTTP server of the doors. It refuses the requests that no door may get, and keeps slow
// or silent callers from using up its connections and memory.
type Port struct {
	o        Options
	listener *listener
	server   *http.Server
	pool     *pool
	held     atomic.Int64 // bytes that the requests hold
	waiting  atomic.Int64 // takes that may wait
	metrics  *metrics

	overtakers chan struct{} // see takeMemory.overtake
	jobs       chan struct{} // has an element for each job
	jobUsers   sync.Map      // of each job: the name of its user, by its memory account

	stopping context.Context // ends when Close begins
	stop     context.CancelFunc
	served   chan struct{}
	closing  sync.Once
}

// Open serves the doors on l until Close.
func Open(l net.Listener, o Options) *Port {
	if o.Budget == nil {
		o.Budget = budget.New(budget.Options{})
	}
	p := &Port{o: o, listener: newListener(l, o.Connections, o.Budget), pool: newPool(o.Node.Connect, o.Budget), served: make(chan struct{})}
	p.overtakers, p.jobs = make(chan struct{}, overtakersMax), make(chan struct{}, MaxJobs)
	p.metrics = newMetrics(p)
	p.stopping, p.stop = context.WithCancel(context.Background())
	p.server = &http.Server{
		Handler: http.HandlerFunc(p.serve), ReadHeaderTimeout: headerTimeout, ReadTimeout: RequestTimeout,
		IdleTimeout: idleTimeout, MaxHeaderBytes: headerBytes, DisableGeneralOptionsHandler: true,
		ErrorLog: slog.NewLogLogger(o.Logger.Handler(), slog.LevelWarn),
	}
	l = p.listener
	if o.Encrypt != nil {
		l = o.Encrypt(l)
	}
	go func() {
		defer close(p.served)
		if err := p.server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			o.Logger.Error("the API has stopped", "err", err)
		}
	}()
	return p
}

// Close answers the waiting takes as empty, gives the other requests a moment, and closes all
// connections. It may be called more than once.
func (p *Port) Close() {
	p.closing.Do(func() {
		p.stop()
		p.awaitRequests()
		p.awaitJobs()
		p.pool.close() // the requests that are left get an error
		p.awaitRequests()
		_ = p.server.Close()
		<-p.served
	})
}

// awaitRequests closes the listener and the idle connections, and waits a moment for the others.
func (p *Port) awaitRequests() {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	_ = p.server.Shutdown(ctx) // fails if some are left
}

func (p *Port) serve(w http.ResponseWriter, hr *http.Request) {
	s := hr.Context().Value(http.LocalAddrContextKey).(socketAddr).socket
	if !s.work() {
		return // it was closed as slow a moment ago, so its caller could not learn the outcome
	}
	d := p.doorOf(hr)
	r := &Request{HTTP: hr, BaseURL: p.baseURL(hr), port: p, door: d.Name(), socket: s, action: "none"}
	r.input, r.answer = holding{account: s.input, port: p}, holding{account: s.answer, port: p}
	answer := &answerWriter{ResponseWriter: w, request: r}
	defer func() {
		r.end()
		p.metrics.count(r, answer.status)
	}()
	h := w.Header()
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	if s.refused {
		h.Set("Connection", "close")
		d.Refuse(answer, hr, errNoConnection)
		return
	}
	if err := p.admit(hr, d); err != nil {
		d.Refuse(answer, hr, err)
		return
	}
	d.Serve(answer, r)
}

func (p *Port) doorOf(r *http.Request) Handler {
	doors := p.o.Doors
	if i := slices.IndexFunc(doors, func(d Handler) bool { return d.Owns(r) }); i >= 0 {
		return doors[i]
	}
	return doors[len(doors)-1]
}

func (p *Port) baseURL(r *http.Request) string {
	scheme, _, _ := strings.Cut(r.Header.Get("X-Forwarded-Proto"), ",") // the first proxy saw the client
	switch {
	case p.o.URL != "":
		return p.o.URL
	case r.TLS != nil, p.o.BehindProxy && strings.EqualFold(strings.TrimSpace(scheme), "https"):
		return "https://" + r.Host
	}
	return "http://" + r.Host
}

// admit returns why a door may not get a request, or nil.
func (p *Port) admit(r *http.Request, d Handler) error {
	switch _, web := d.(WebHandler); {
	case p.o.RequireTLS && r.TLS == nil:
		// No redirect: a program would follow it, and go on sending its token in plain text first.
		return Problemf(api.CodeDenied, "this node requires TLS: use https://%s", r.Host)
	case len(r.Header["Origin"]) > 0 && !web:
		return Problemf(api.CodeDenied, "requests with the header Origin are refused, so that no website can use a browser to reach this port")
	case len(r.Header) > headersMax:
		return Problemf(api.CodeTooLarge, "a request has at most %d headers", headersMax)
	}
	return nil
}

// answerWriter notes that the port waits for the caller to read, and limits that time.
type answerWriter struct {
	http.ResponseWriter
	request *Request
	status  int // 0 before the answer begins
	unnoted int // bytes since the caller's progress was noted
}

func (w *answerWriter) WriteHeader(status int) {
	if w.status == 0 {
		w.status = status
		w.request.socket.awaitCaller()
		w.extendWrite()
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *answerWriter) extendWrite() {
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now().Add(transferTime(w.request.largeAnswer.bytes))) // if it is closed, writing fails
}

func (w *answerWriter) Write(b []byte) (written int, _ error) {
	if w.status == 0 {
		w.WriteHeader(http.StatusOK)
	}
	for part := range slices.Chunk(b, progressBytes) {
		n, err := w.ResponseWriter.Write(part)
		written += n
		if err != nil {
			return written, err
		}
		if w.unnoted += n; w.unnoted >= progressBytes {
			w.unnoted = 0
			w.request.socket.awaitCaller()
			if w.request.largeAnswer.bytes == 0 {
				w.extendWrite()
			}
		}
	}
	return written, nil
}

// Unwrap serves http.ResponseController.
func (w *answerWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
