// Package management serves the part of RabbitMQ's management API that tools use: autoscalers, monitors,
// rabbitmqadmin and Terraform.
//
// It has no rules of queues and grants no rights: each request uses the caller's connection to the broker,
// and package declaration declares as it does for AMQP. No GET changes anything, because a browser that
// remembers a password sends it for any website. The port refuses the other methods of a browser.
//
// Start at the table in routes.go. list.go writes all lists, and only rates.go and requestlimiter.go have state.
package management

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"net/url"
	"regexp"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// maxBodyBytes is within the memory that the port counts for each socket.
const maxBodyBytes = 16 << 10

// Options configure a Door.
type Options struct {
	Version string               // of FerryMQ
	Rules   func() *access.Rules // of the node; for its virtual hosts and policies
	Memory  *budget.Pool         // for the samples from which rates are computed
	AMQP    string               // the address on which the node serves AMQP; without a port: none
	Console string               // the path of the web console on this port; "": none
	Logger  *slog.Logger         // for the messages that a change of policies deletes

	QueueType string // the default of the virtual hosts that have none; "": classic

	Node      Node     // for health checks
	Listeners []string // all addresses of the node; likewise
}

// Handler serves the routes.
type Handler struct {
	o              Options
	rates          *rates
	requestLimiter requestLimiter
}

// New returns a door.
func New(o Options) *Handler {
	return &Handler{o: o, rates: &rates{memory: o.Memory.Open(nil)}, requestLimiter: newRequestLimiter()}
}

// Name returns the name of the door in lists, metrics and the audit log.
func (*Handler) Name() string { return "management" }

// Owns reports whether a request is for this door.
func (*Handler) Owns(r *http.Request) bool {
	return !door.FromAWS(r) && (strings.HasPrefix(r.URL.Path, prefix) || isProbe(r))
}

// Serve answers a request.
func (h *Handler) Serve(w http.ResponseWriter, r *door.Request) {
	if isProbe(r.HTTP) && h.answerProbe(w, r.HTTP) {
		return
	}
	if r.HTTP.URL.Path == "/" {
		h.welcome(w)
	} else if err := h.serve(w, r); err != nil {
		h.Refuse(w, r.HTTP, err)
	}
}

// welcome answers where people and health checks expect RabbitMQ's web page. The page itself sends a browser to
// the console: a health check would follow a redirect, and fail at the login.
func (h *Handler) welcome(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	page := "<!doctype html><title>FerryMQ</title>\n"
	if h.o.Console != "" {
		page += fmt.Sprintf(`<meta http-equiv="refresh" content="0; url=%s"><a href="%[1]s">Open the web console</a>`, html.EscapeString(h.o.Console))
	} else {
		page += "<h1>FerryMQ</h1>\n<p>This port serves the HTTP API, SQS, and RabbitMQ's management API.\n" +
			"<p>For the web console, start the node with --console read or --console write, and with the same host in --http and --api."
	}
	_, _ = fmt.Fprintln(w, page) // the caller has left
}

// call is a request that has passed the login.
type call struct {
	*door.Request
	*Handler
	w     http.ResponseWriter
	conn  *client.Conn
	path  map[string]string // the variable segments
	query url.Values
	vhost vhost.Name // "": all

	lastEnd end // see labelsOf
}

// object is a JSON object of an answer.
type object = map[string]any

func (h *Handler) serve(w http.ResponseWriter, r *door.Request) (err error) {
	route, path, noRoute := find(r.HTTP.Method, r.HTTP.URL.EscapedPath())
	if route != nil {
		r.Note(route.pattern)
	}
	c := &call{Request: r, Handler: h, w: w, path: path, query: r.HTTP.URL.Query()}
	if c.conn, err = r.Login(); err != nil {
		return err
	}
	if noRoute != nil {
		return noRoute
	}
	if err = c.run(route); err == nil {
		return nil
	}
	p := problemOf(err)
	if p.Status == http.StatusForbidden && r.HTTP.Header.Get("Authorization") == "" {
		p.Status = http.StatusUnauthorized // some clients send their password only after a challenge
	}
	return p
}

func (c *call) run(r *route) error {
	for kind, name := range c.path {
		if vhost.Clean(name) == "" { // the empty name would select any
			return door.Invalid("the %s in the path is no name: it has only line breaks", kind)
		}
	}
	if name, ok := c.path["vhost"]; ok {
		if err := c.enterVhost(name); err != nil {
			return err
		}
	}
	if r.bytes == large {
		end, err := c.requestLimiter.take(c.HTTP.Context(), c.user(), c.HTTP.URL.Path)
		if err != nil {
			return err
		}
		defer end()
	}
	if err := c.Reserve(r.bytes); err != nil {
		return err
	}
	return r.serve(c)
}

// readBody decodes the body, which may be empty. It ignores unknown fields, as RabbitMQ does.
func (c *call) readBody(into any) error {
	data, err := c.BodyUpTo(maxBodyBytes)
	if err != nil || len(bytes.TrimSpace(data)) == 0 {
		return err
	}
	return decodeBody(data, into)
}

func decodeBody(data []byte, into any) error {
	err := json.Unmarshal(asObject(data), into)
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return door.Invalid("%s cannot be a JSON %.40s", strings.TrimSuffix("body."+e.Field, "."), e.Value)
	} else if err != nil {
		return door.Invalid("the body must be a JSON object: %v", err)
	}
	return nil
}

var emptyList = regexp.MustCompile(`^\s*\[\s*]\s*$`)

// asObject returns {} for [], which is how PHP writes an empty object. It returns other JSON unchanged.
func asObject(data []byte) []byte {
	if emptyList.Match(data) {
		return []byte("{}")
	}
	return data
}

// arguments is a table that may be [] if it is empty.
type arguments struct{ table.Table }

func (a *arguments) UnmarshalJSON(data []byte) error { return a.Table.UnmarshalJSON(asObject(data)) }

// flag is a boolean that may be in quotes, as rabbitmqadmin sends it.
type flag bool

func (f *flag) UnmarshalJSON(data []byte) error {
	if json.Unmarshal(bytes.Trim(data, `"`), (*bool)(f)) != nil {
		return fmt.Errorf("%.40s is neither true nor false", data)
	}
	return nil
}

// answer sends v, unless there is an error.
func (c *call) answer(v any, err error) error {
	if err == nil {
		send(c.w, http.StatusOK, v)
	}
	return err
}

// done answers a change, unless it has failed.
func (c *call) done(created bool, err error) error {
	if err == nil && created {
		c.w.WriteHeader(http.StatusCreated)
	} else if err == nil {
		c.w.WriteHeader(http.StatusNoContent)
	}
	return err
}

func send(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // the caller has left
}

var errNotFound = door.Problemf(api.CodeNotFound, "Not Found")

// problemOf returns a new problem with RabbitMQ's status for an error.
func problemOf(err error) *door.Problem {
	p := *door.ProblemOf(declaration.WithVhostAdvice(err))
	if _, invalid := errors.AsType[*declaration.Error](err); invalid || errors.Is(err, declaration.ErrReserved) || p.Status == http.StatusConflict {
		p.Status = http.StatusBadRequest
	}
	return &p
}

// Refuse sends an error in RabbitMQ's form.
func (*Handler) Refuse(w http.ResponseWriter, _ *http.Request, err error) {
	p := door.ProblemOf(err)
	door.SetRetryAfter(w, p.RetryAfter)
	name, reason := p.Code, p.Message
	switch p.Status {
	case http.StatusBadRequest:
		name = "bad_request"
	case http.StatusNotFound:
		name, reason = "Object Not Found", errNotFound.Message // programs compare both
	case http.StatusUnauthorized:
		w.Header().Set("WWW-Authenticate", `Basic realm="RabbitMQ Management"`) // some clients choose the password by the realm
		fallthrough
	case http.StatusForbidden:
		name = "not_authorised"
	}
	send(w, p.Status, object{"error": name, "reason": reason})
}
