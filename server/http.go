package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Limits of the HTTP server, which serves monitoring and the console.
const (
	httpHeaderTimeout = 5 * time.Second
	httpReadTimeout   = 10 * time.Second
	httpWriteTimeout  = 90 * time.Second // a CPU profile takes 30 s
	httpIdleTimeout   = 2 * time.Minute
	httpHeaderBytes   = 32 << 10 // has room for a JWT as a password, in base64
	httpStopTimeout   = 2 * time.Second
	scrapesMax        = 4               // concurrent requests for metrics
	scrapeWait        = 5 * time.Second // half of the default timeout of Prometheus
)

// httpServer serves metrics, health and the console.
type httpServer struct {
	server *http.Server // nil with --http off
	addr   string
	done   chan struct{}
}

// sources has what the server reports.
type sources struct {
	node   func(lasting bool) ([]*dto.MetricFamily, error)  // with lasting, new queues are left out
	queues func(prefix string) (prometheus.Gatherer, error) // metrics of the queues whose names begin with prefix
	alarm  func() error                                     // returns why the node refuses messages, or nil
	ready  func(asVoter bool) error                         // returns why the node is not ready, or nil
	web    *console.Console                                 // the console, or nil
	access httpAccess
}

// startHTTP starts the server, unless it is turned off.
func startHTTP(c *config.Config, sec *security, s sources, log *slog.Logger) (*httpServer, error) {
	if c.HTTP == config.HTTPOff {
		return &httpServer{addr: c.HTTP}, nil
	}
	l, err := net.Listen("tcp", c.HTTP)
	if err != nil {
		return nil, fmt.Errorf("listen for HTTP: %w", err)
	}
	h := &httpServer{
		server: &http.Server{
			Handler:           newHandler(s.routes(c.Pprof), sec.tls.Required()),
			ReadHeaderTimeout: httpHeaderTimeout,
			ReadTimeout:       httpReadTimeout,
			WriteTimeout:      httpWriteTimeout,
			IdleTimeout:       httpIdleTimeout,
			MaxHeaderBytes:    httpHeaderBytes,
			ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		},
		addr: l.Addr().String(),
		done: make(chan struct{}),
	}
	l = sec.tls.Listener(transport.NewConnLimit(filesOf(c).http).Listener(l), sec.refusals)
	go func() {
		defer close(h.done)
		if err := h.server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			log.Error("HTTP stopped", "err", err)
		}
	}()
	return h, nil
}

// stop waits a moment for running requests, and then closes their connections. That is no failure of the node.
func (h *httpServer) stop() error {
	if h.server == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), httpStopTimeout)
	defer cancel()
	err := h.server.Shutdown(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = h.server.Close()
	}
	<-h.done
	return err
}

// The probes need neither TLS nor credentials, because orchestrators send none.
const (
	livePath  = "/livez"
	readyPath = "/readyz"
)

func newHandler(routes map[string]http.HandlerFunc, requireTLS bool) http.Handler {
	mux := http.NewServeMux()
	for pattern, handler := range routes {
		mux.Handle(pattern, handler)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requireTLS && r.TLS == nil && r.URL.Path != livePath && r.URL.Path != readyPath {
			// No redirect: a scraper would follow it, and go on sending its token in plain text first.
			say(w, http.StatusForbidden, "this node requires TLS: use https://"+r.Host+r.URL.EscapedPath())
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// routes returns all handlers by pattern.
func (s sources) routes(withPprof bool) map[string]http.HandlerFunc {
	all := map[string]http.HandlerFunc{
		"GET /metrics":        s.access.need(access.Look, "metrics", limitScrapes(s.serveNodeMetrics)),
		"GET /metrics/queues": s.access.need(access.Look, "metrics", limitScrapes(s.serveQueueMetrics)),
		"GET " + livePath:     func(w http.ResponseWriter, _ *http.Request) { say(w, http.StatusOK, "live") },
		"GET " + readyPath:    s.serveReady,
	}
	if s.web != nil {
		all[console.Path] = s.web.ServeHTTP // it identifies users itself, with consoleUsers
		// Without "GET" it would conflict with the routes of pprof, and without "{$}" with all.
		all["GET /{$}"] = http.RedirectHandler(console.Path, http.StatusFound).ServeHTTP
	}
	if withPprof {
		for name, serve := range map[string]http.HandlerFunc{
			"": pprof.Index, "cmdline": pprof.Cmdline, "profile": pprof.Profile, "symbol": pprof.Symbol, "trace": pprof.Trace,
		} {
			all["/debug/pprof/"+name] = s.access.need(access.Admin, "pprof", func(w http.ResponseWriter, r *http.Request, _ string) { serve(w, r) })
		}
	}
	return all
}

func (s sources) serveReady(w http.ResponseWriter, r *http.Request) {
	err := s.ready(r.URL.Query().Has("voter"))
	if err == nil && r.URL.Query().Has("alarms") {
		err = s.alarm()
	}
	if err != nil {
		say(w, http.StatusServiceUnavailable, "not ready: "+err.Error())
		return
	}
	say(w, http.StatusOK, "ready")
}

// limitScrapes serves scrapesMax requests at once. Further ones wait for up to scrapeWait.
func limitScrapes(serve userHandler) userHandler {
	running := make(chan struct{}, scrapesMax)
	return func(w http.ResponseWriter, r *http.Request, user string) {
		select {
		case running <- struct{}{}:
			defer func() { <-running }()
			serve(w, r, user)
		case <-r.Context().Done():
		case <-time.After(scrapeWait):
			say(w, http.StatusServiceUnavailable, "too many requests for metrics at once, try again later")
		}
	}
}

func (s sources) serveNodeMetrics(w http.ResponseWriter, r *http.Request, user string) {
	lasting := r.URL.Query().Get("queues") == "lasting"
	s.writeMetrics(w, r, prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return s.node(lasting) }), user)
}

// serveQueueMetrics serves the metrics of the queues that a request selects by ?prefix=.
func (s sources) serveQueueMetrics(w http.ResponseWriter, r *http.Request, user string) {
	query := r.URL.Query()
	for name, values := range query {
		if name != "prefix" || len(values) != 1 {
			say(w, http.StatusBadRequest, fmt.Sprintf("the only parameter is prefix, once: %q", r.URL.RawQuery))
			return
		}
	}
	of, err := s.queues(query.Get("prefix"))
	if err != nil {
		say(w, http.StatusServiceUnavailable, err.Error())
		return
	}
	s.writeMetrics(w, r, of, user)
}

func (s sources) writeMetrics(w http.ResponseWriter, r *http.Request, of prometheus.Gatherer, user string) {
	promhttp.HandlerFor(visibleMetrics(of, s.access.Rules(), user), promhttp.HandlerOpts{}).ServeHTTP(w, r)
}

// say writes a response of one line. It ignores clients that have disconnected.
func say(w http.ResponseWriter, status int, line string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, line+"\n")
}
