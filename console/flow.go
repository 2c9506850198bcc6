package console

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/flow"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
)

const (
	wiringMax     = 50_000 // entries of each list
	wiringRest    = 5      // a wiring is used this many times longer than it took to read
	wiringWait    = 500 * time.Millisecond
	wiringTimeout = 30 * time.Second
)

type flowData struct {
	flow.Picture
	Asked   flow.Scope
	Reading bool     // there is no wiring yet
	Lacks   []string // shards that did not answer
	Failure error    // why the wiring is incomplete

	NoPublishers string // why publishers are missing, or ""
}

func (c *caller) flow(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	query, w := r.URL.Query(), c.sampler.wiring.get()
	d := flowData{Asked: flow.Scope{Vhost: vhost.Name(query.Get("vhost")), Queue: query.Get("queue")}, Reading: w == nil, Lacks: s.missing}
	if w != nil {
		d.Failure, d.Lacks = w.err, slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.missing, w.missing))))
		d.NoPublishers = w.noPublishers
		complete := s.seesAll && w.err == nil && len(d.Lacks) == 0
		found := append(c.sampler.outages.Findings(s.cluster.Members(), time.Now()), s.found...)
		d.Picture = flow.Draw(&flow.Scene{Wiring: w.Wiring, Queues: s.queues, Findings: found, Unroutable: s.unroutable, Now: time.Now(), Complete: complete}, d.Asked)
	}
	return view{Page: "flow", Title: "Flow", Live: true, Data: d}, nil
}

// wiringReader reads the wiring for all browsers of a user, and only while one shows the flow. That takes a
// query for each exchange, so a page does not wait for a long read, and shows the result of the one before.
type wiringReader struct {
	asks chan chan struct{} // serve closes each channel when last is up to date
	last atomic.Pointer[wiring]
}

type wiring struct {
	flow.Wiring
	missing []string  // shards that did not answer
	err     error     // why a list is incomplete
	until   time.Time // when it is due to be read again

	noPublishers string // see flowData
}

// get returns the newest wiring, or nil if the first is still being read.
func (r *wiringReader) get() *wiring {
	if w := r.last.Load(); w != nil && time.Now().Before(w.until) {
		return w
	}
	done, late := make(chan struct{}), time.After(wiringWait)
	select {
	case r.asks <- done:
		select {
		case <-done:
		case <-late:
		}
	case <-late:
	}
	return r.last.Load()
}

// serve answers get until ctx ends. A page asks only after there is a sample.
func (r *wiringReader) serve(ctx context.Context, conn *client.Conn, sample func() *sample) {
	for {
		select {
		case done := <-r.asks:
			if w := r.last.Load(); w == nil || !time.Now().Before(w.until) {
				r.last.Store(readWiring(ctx, conn, sample()))
			}
			close(done)
		case <-ctx.Done():
			return
		}
	}
}

func readWiring(ctx context.Context, conn *client.Conn, s *sample) *wiring {
	ctx, cancel := context.WithTimeout(ctx, wiringTimeout)
	defer cancel()
	w, began := &wiring{}, time.Now()
	o := []client.ReadOption{client.Stale(), client.MissingShards(&w.missing), client.MissingNodes(new([]client.MissingNode))}
	w.Topics = readList(w, "topics", conn.Topics(ctx, "", o...), func(*client.TopicInfo) {})
	w.Exchanges = readList(w, "exchanges", conn.Exchanges(ctx, "", o...), func(*client.ExchangeInfo) {})
	w.Bindings = readList(w, "bindings", conn.Bindings(ctx, client.BindingFilter{}, o...), func(*client.BindingInfo) {})
	w.Schedules = readList(w, "schedules", conn.Schedules().List(ctx, client.ScheduleFilter{}, o...), func(s *client.ScheduleInfo) { s.Message = client.Message{} })
	w.Consumers = readList(w, "consumers", conn.Consumers(ctx, "", o...), func(*client.ConsumerInfo) {})
	if s.seesAll {
		w.readUses(ctx, conn, o)
	} else {
		w.noPublishers = "Publishers are drawn only for a user with the right “look” on all names."
	}
	w.until = time.Now().Add(min(wiringRest*time.Since(began), time.Minute))
	return w
}

// readUses reads which services use the queues, and how many connections they publish with.
func (w *wiring) readUses(ctx context.Context, conn *client.Conn, o []client.ReadOption) {
	uses, err := conn.Uses(ctx, o...)
	switch {
	case err != nil:
		w.noPublishers = "Publishers are not drawn: " + err.Error()
		return
	case !uses.Tracing:
		w.noPublishers = "Publishers are not drawn, because a node runs with --trace-events 0."
	case uses.More:
		w.noPublishers = "Some publishers are not drawn: there are too many, or a shard did not answer."
	}
	w.Uses, w.Publishing = uses.Uses, map[client.Service]int{}
	for _, c := range readList(w, "connections", conn.Connections(ctx, o...), func(*client.ConnectionInfo) {}) {
		if c.Published > 0 {
			w.Publishing[c.Service]++
		}
	}
}

// readList returns the entries of a list up to an error, which it notes in w. trim removes what would fill the memory.
func readList[T any](w *wiring, what string, list iter.Seq2[T, error], trim func(*T)) (all []T) {
	for x, err := range list {
		if err == nil && len(all) == wiringMax {
			err = fmt.Errorf("there are more than %s %s", count(wiringMax), what)
		}
		if err != nil {
			w.err = cmp.Or(w.err, err)
			break
		}
		trim(&x)
		all = append(all, x)
	}
	return all
}
