package server

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestHTTP(t *testing.T) {
	reg := prometheus.NewRegistry()
	reg.MustRegister(collectors.NewGoCollector())
	notReady := errors.New("no leader (1 of 3 voters reachable)")
	var why error
	gather := func(bool) ([]*dto.MetricFamily, error) { return reg.Gather() }
	from := sources{node: gather, ready: func(bool) error { return why }, queues: func(prefix string) (prometheus.Gatherer, error) {
		if prefix == "" {
			return nil, errNotStarted
		}
		of := prometheus.NewRegistry()
		of.MustRegister(prometheus.NewGauge(prometheus.GaugeOpts{Name: prefix}))
		return of, nil
	}}
	c := config.Default()
	c.HTTP, c.Data = "127.0.0.1:0", t.TempDir()
	from.access = httpAccess{c, func() (*broker.Broker, error) { return nil, errNotStarted }}
	h, err := startHTTP(c, &security{}, from, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	get := func(path string) (int, string) {
		t.Helper()
		r, err := http.Get("http://" + h.addr + path)
		require.NoError(t, err)
		body, err := io.ReadAll(r.Body)
		require.NoError(t, err)
		require.NoError(t, r.Body.Close())
		return r.StatusCode, string(body)
	}
	status, body := get("/livez")
	require.Equal(t, http.StatusOK, status)
	require.Equal(t, "live\n", body)

	status, _ = get("/readyz")
	require.Equal(t, http.StatusOK, status)
	why = notReady
	status, body = get("/readyz")
	require.Equal(t, http.StatusServiceUnavailable, status)
	require.Equal(t, "not ready: no leader (1 of 3 voters reachable)\n", body)

	_, body = get("/metrics")
	require.Contains(t, body, "go_goroutines")
	status, body = get("/metrics/queues?prefix=orders")
	require.Equal(t, http.StatusOK, status)
	require.Contains(t, body, "orders 0")
	status, body = get("/metrics/queues")
	require.Equal(t, http.StatusServiceUnavailable, status)
	require.Equal(t, "the node is starting\n", body)
	status, body = get("/metrics/queues?perfix=orders")
	require.Equal(t, http.StatusBadRequest, status)
	require.Contains(t, body, "prefix")
	status, _ = get("/debug/pprof/")
	require.Equal(t, http.StatusNotFound, status, "only with --pprof")

	require.NoError(t, writeUsersMark(c))
	status, _ = get("/metrics")
	require.Equal(t, http.StatusServiceUnavailable, status, "a node with users is closed while it starts")
	http.DefaultClient.CloseIdleConnections()
	require.NoError(t, h.stop())
}

func TestAScrapeWaitsForOthers(t *testing.T) {
	for takes, want := range map[time.Duration]int{time.Second: http.StatusOK, time.Minute: http.StatusServiceUnavailable} {
		synctest.Test(t, func(t *testing.T) {
			serve := limitScrapes(func(http.ResponseWriter, *http.Request, string) { time.Sleep(takes) })
			w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/metrics", nil)
			for range scrapesMax {
				go serve(nil, r, "")
			}
			synctest.Wait()
			serve(w, r, "")
			time.Sleep(takes)
			require.Equal(t, want, w.Code)
		})
	}
}

func TestAnAddressThatMustWaitIsToldHowLong(t *testing.T) {
	err := asRefusal(&transport.Error{Code: api.CodeDenied, RetryAfterMs: 2500})
	answers := map[string]*httptest.ResponseRecorder{"metrics": httptest.NewRecorder()}
	refuse(answers["metrics"], err)
	for _, d := range doors(httpAccess{conf: new(config.Config)}, nil, new(console.Console), budget.New(budget.Options{}), "", slog.Default()) {
		answers[d.Name()] = httptest.NewRecorder()
		d.Refuse(answers[d.Name()], httptest.NewRequest(http.MethodGet, "/", nil), asProblem(err))
	}
	for name, w := range answers {
		require.Equal(t, http.StatusTooManyRequests, w.Code, name)
		require.Equal(t, "3", w.Header().Get("Retry-After"), name)
	}
}

func TestTheAPIPortBringsTheConsoleToNoFurtherNetwork(t *testing.T) {
	for address, want := range map[string]bool{":7702": true, "0.0.0.0:7702": true, "10.0.0.1:7702": true, "10.1.0.1:7702": false, "127.0.0.1:7702": false} {
		require.Equal(t, want, apiHasConsole(&config.Config{HTTP: address, API: "10.0.0.1:7703"}), address)
	}
}

// Browsers connect before they need to, and Go's server waits 5 s for the first request of such a connection.
func TestAnUnusedConnectionDoesNotFailAStop(t *testing.T) {
	t.Parallel()
	c := config.Default()
	c.HTTP, c.Data = "127.0.0.1:0", t.TempDir()
	h, err := startHTTP(c, &security{}, sources{access: httpAccess{c, nil}}, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	unused, err := net.Dial("tcp", h.addr)
	require.NoError(t, err)
	defer unused.Close()
	r, err := http.Get("http://" + h.addr + livePath) // so the first connection is accepted
	require.NoError(t, err)
	require.NoError(t, r.Body.Close())

	require.NoError(t, h.stop())
	_, err = unused.Read(make([]byte, 1))
	require.Error(t, err)
}
