package management

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/door"
)

// Routes returns the patterns of all routes.
func Routes() (all []string) {
	for _, r := range routes {
		all = append(all, r.pattern)
	}
	return all
}

// busyQueue returns a function that reads the rates of a queue with 10 publishes and 4 deliveries a second.
func busyQueue(t *testing.T, pool *budget.Pool) func() (published, delivered float64, waited time.Duration) {
	r, created := New(Options{Memory: pool}).rates, time.Now().Add(-time.Hour)
	return func() (published, delivered float64, _ time.Duration) {
		m, begin := meter{rates: r}, time.Now()
		require.NoError(t, m.measure(t.Context(), func() error {
			age := uint64(time.Since(created).Seconds())
			s := m.stats(&client.QueueInfo{Published: 10 * age, Delivered: 4 * age})
			published, delivered = s[health.Published].perSecond, s[health.Delivered].perSecond
			return nil
		}))
		return published, delivered, time.Since(begin)
	}
}

func TestARateIsRightAtAnyIntervalAndItsSamplesEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &budget.New(budget.Options{}).Connections
		read := busyQueue(t, pool)
		for _, pause := range []time.Duration{time.Hour, 0, time.Second, 30 * time.Second, 0, 110 * time.Second, 110 * time.Second, time.Hour} {
			time.Sleep(pause)
			published, delivered, waited := read()
			require.Equal(t, []float64{10, 4}, []float64{published, delivered})
			require.Equal(t, pause == time.Hour, waited > 0, "only a request without an earlier sample waits")
			require.EqualValues(t, samplesBytes, pool.Used())
		}
		time.Sleep(2 * sampleLife)
		require.Zero(t, pool.Used())
	})
}

func TestARateIsRightWithoutMemoryForSamples(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full budget.Pool
		published, _, _ := busyQueue(t, &full)()
		require.EqualValues(t, 10, published)
		require.Zero(t, full.Used())
	})
}

func TestARateForgetsOldTrafficAndSurvivesARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := meter{rates: &rates{memory: budget.Unlimited()}}
		for _, step := range [][2]uint64{{0, 0}, {500, 100}, {500, 0}, {20, 0}, {30, 2}} {
			require.EqualValues(t, step[1], m.stats(&client.QueueInfo{Published: step[0]})[health.Published].perSecond)
			time.Sleep(usualWindow)
		}
	})
}

func TestDetachedAndCancelledConsumersDoNotCount(t *testing.T) {
	require.Equal(t, 2, consumersOf(&client.QueueInfo{Consumers: 5, ConsumersDetached: 2, ConsumersCancelled: 1}))
}

func TestALongListKeepsLittleAndNeverEndsWellAfterAnError(t *testing.T) {
	w := httptest.NewRecorder()
	l, err := newList(&call{w: w})
	require.NoError(t, err)
	for range 2000 {
		require.NoError(t, l.add("", func() any { return strings.Repeat("x", 1000) }))
		require.Less(t, l.buffered, bufferBytes)
	}
	require.PanicsWithValue(t, http.ErrAbortHandler, func() { _ = l.finish(errors.New("no leader")) })
	require.NotContains(t, w.Body.String(), "]")
}

func TestManyRequestsForOneListHoldUpNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := newRequestLimiter()
		take := func(user, path string) error {
			end, err := all.take(t.Context(), user, path)
			if err == nil {
				time.AfterFunc(7*time.Second, end)
			}
			return err
		}
		begin := time.Now()
		for range maxAlike {
			require.NoError(t, take("ann", "/api/queues"))
		}
		require.NoError(t, take("bob", "/api/queues"))
		require.NoError(t, take("ann", "/api/queues/shop"))
		require.Zero(t, time.Since(begin))
		require.ErrorContains(t, take("ann", "/api/queues"), "try again")
		require.NoError(t, take("ann", "/api/queues"), "a turn ends while it waits")
	})
}

// RunWithoutLimiter runs a GET request whose caller does not wait, while equal requests have all turns.
func RunWithoutLimiter(t *testing.T, conn *client.Conn, path string) error {
	ctx, cancel := context.WithCancel(t.Context())
	c := &call{Request: &door.Request{HTTP: httptest.NewRequestWithContext(ctx, "GET", path, nil)}, Handler: &Handler{requestLimiter: newRequestLimiter()}, conn: conn}
	cancel()
	for range maxAlike {
		_, err := c.requestLimiter.take(t.Context(), c.user(), path)
		require.NoError(t, err)
	}
	r, _, err := find("GET", path)
	require.NoError(t, err)
	require.NotPanics(t, func() { err = c.run(r) }, "the request has no port, so it must not get as far as reserving memory")
	return err
}

func FuzzPathsKeepAnyName(f *testing.F) {
	f.Add("/", "a/b%2F+ c")
	f.Add("..", "contents")
	f.Add("queues/%zz//", "")
	f.Fuzz(func(t *testing.T, host, name string) {
		r, _, err := find(name, host)
		require.Equal(t, r == nil, err != nil)
		r, path, err := find("DELETE", "/api/queues/"+url.PathEscape(host)+"/"+url.PathEscape(name))
		if host == "" || name == "" {
			require.Error(t, err)
			return
		}
		require.Equal(t, "DELETE queues/{vhost}/{queue}", r.pattern)
		require.Equal(t, map[string]string{"vhost": host, "queue": name}, path)
	})
}
