package console

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/finding"
	"github.com/ferrymq/ferrymq/console/internal/history"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	sampleEvery = 5 * time.Second
	sampleRest  = 20                     // the sampler rests this many times longer than it took to list the queues
	queueRest   = 500 * time.Microsecond // and at least this long for each queue and dead-letter queue
	seriesMax   = 1000
	dropsWait   = time.Second // a silent shard must leave time for the other findings
	reconnect   = time.Second

	// Samples are more frequent while a cluster forms, or its first page would still say that it has no leader.
	startTime, startEvery = 10 * time.Second, 250 * time.Millisecond

	// Without visitors the sampler only continues the charts. It then rests so long for each queue, up to a limit.
	unvisitedRest = 10 * queueRest
	unvisitedMax  = 30 * time.Second

	rereadMax  = 10_000 // with more queues and dead-letter queues, the result of an action waits for the next sample
	rereadWait = requestTimeout / 2
)

// sampler reads the queues that one user may see at regular intervals. A node answers from its
// own replica, so that the leader has no work with it, and the history survives a change of
// leader. For a shard of which it has no replica, it asks another node.
type sampler struct {
	o       *Options
	user    string
	tried   chan struct{}      // closed after the first attempt to read
	rereads chan chan struct{} // run closes each channel when it has read the queues again
	outages finding.Outages
	wiring  wiringReader
	samples func() []*sample // the last ones of all users

	// Only run uses these.
	finder  finding.Finder
	regular *sample // the last one in the histories

	mu      sync.Mutex
	conn    *client.Conn // nil until it is connected
	err     error        // of the last attempt to connect or to read
	now     *sample      // nil before the first one
	visited time.Time    // of the last request of its user
	asleep  bool         // see sleep
	total   history.Series
	queues  map[string]*series // of the queues that were used last
}

// series is the history of a queue.
type series struct {
	history.Series
	queueID uint64
	shard   string
	used    time.Time // when a message was last published or acked, or has failed
}

// sample is the state at one time. It does not change after it was read.
type sample struct {
	at         time.Time
	took       time.Duration  // to list the queues and exchanges
	queues     []status.Queue // by name, with the dead-letter queues
	counts     queueCounts
	missing    []string // shards that did not answer
	drops      []client.DropInfo
	unroutable []status.Unroutable
	traffic    exchangeTraffic
	cluster    status.Cluster
	may        rights            // of its user; nil: all
	seesAll    bool              // its user may look at every queue
	found      []finding.Finding // each by itself
	findings   []finding.Finding // joined and ranked
	totals     totals
}

// totals are the sums of all queues. Dead letters do not count as ready.
type totals struct {
	Ready, Leased, Waiting, Dead uint64
	Consumers                    int
	In, Out, Failing             float32
	Age                          time.Duration // the highest
}

func (t *totals) add(q status.Queue) {
	t.Dead += q.Letters()
	if q.IsDeadLetters() {
		return
	}
	t.Ready, t.Leased, t.Waiting = t.Ready+q.Ready-min(q.Ready, q.Letters()), t.Leased+q.Leased, t.Waiting+q.Waiting()
	t.Consumers, t.In, t.Out = t.Consumers+q.Connected(), t.In+q.In, t.Out+q.Out
	t.Failing += q.Failing
	if q.Ready > q.Letters() {
		t.Age = max(t.Age, q.Age)
	}
}

// upToDate reports whether a shard had answered, and the node had caught up with it. If not, queues may
// be missing in the sample.
func (s *sample) upToDate(shard string) bool {
	i := slices.IndexFunc(s.cluster.Groups, func(g client.GroupInfo) bool { return api.ShardName(g.Shard) == api.ShardName(shard) })
	if i < 0 || slices.Contains(s.missing, shard) {
		return false
	}
	g := &s.cluster.Groups[i]
	if own := slices.IndexFunc(g.Members, func(m client.MemberInfo) bool { return m.Node == s.cluster.Node }); own >= 0 {
		return g.Members[own].Healthy
	}
	return s.cluster.Sharded() && g.Leader != ""
}

// isFormed reports whether the first shard has a leader, and only healthy members.
func (s *sample) isFormed() bool {
	groups := s.cluster.Groups
	return len(groups) > 0 && groups[0].Leader != "" && !slices.ContainsFunc(groups[0].Members, func(m client.MemberInfo) bool { return !m.Healthy })
}

// couldSee reports whether a queue would be in the sample if it had existed. s may be nil.
func (s *sample) couldSee(queue string) bool {
	return s != nil && s.counts.leftOut == 0 && (s.may == nil || s.may(access.Any, queue))
}

// queue returns the queue with a name, or nil. s may be nil.
func (s *sample) queue(name string) *status.Queue {
	if s == nil {
		return nil
	}
	return status.Find(s.queues, name)
}

// measure returns a newer state of a queue with what only a sample knows of it. s may be nil.
func (s *sample) measure(info *client.QueueInfo) status.Queue {
	q := status.Queue{QueueInfo: info, Age: ageOf(info, time.Now())}
	if was := s.queue(q.Name); was != nil && was.Incarnation == q.Incarnation {
		q.In, q.Out, q.Left, q.Rated, q.Stuck, q.Stalled, q.Looping = was.In, was.Out, was.Left, was.Rated, was.Stuck, was.Stalled, was.Looping
		q.Failing, q.PublishersWait, q.Paced = was.Failing, was.PublishersWait, was.Paced
	}
	return q
}

// ageOf returns the age of the oldest ready message, and 0 if there is none.
func ageOf(q *client.QueueInfo, at time.Time) time.Duration {
	if q.OldestReady.IsZero() {
		return 0
	}
	return max(0, at.Sub(q.OldestReady))
}

func newSampler(o *Options, user string, samples func() []*sample) *sampler {
	return &sampler{o: o, user: user, samples: samples, tried: make(chan struct{}), rereads: make(chan chan struct{}), queues: map[string]*series{},
		wiring: wiringReader{asks: make(chan chan struct{})}}
}

func (s *sampler) run(ctx context.Context) {
	tried := sync.OnceFunc(func() { close(s.tried) })
	for {
		conn, release, err := s.o.connect(ctx, access.Principal{User: s.user}, "")
		s.mu.Lock()
		s.conn, s.err = conn, err
		s.mu.Unlock()
		if err == nil {
			s.readRepeatedly(ctx, conn, tried)
			release()
		}
		tried()
		if !pause(ctx, reconnect) {
			return
		}
	}
}

func (s *sampler) readRepeatedly(ctx context.Context, conn *client.Conn, tried func()) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { s.outages.Watch(ctx, conn) })
	watching.Go(func() { s.wiring.serve(ctx, conn, s.last) })
	var visitor chan struct{} // waits for the next sample
	for started, starting := time.Now(), true; ; {
		began := time.Now()
		next, err := s.read(ctx, conn)
		s.mu.Lock()
		if s.err = err; err == nil {
			s.now, s.regular = next, next
		}
		s.mu.Unlock()
		tried()
		if visitor != nil {
			close(visitor)
		}
		rest := sampleEvery - time.Since(began)
		if err == nil {
			if starting = starting && time.Since(started) < startTime && !next.isFormed(); starting {
				rest = startEvery
			}
			rest = max(rest, sampleRest*next.took, time.Duration(next.counts.listed)*queueRest)
		}
		if !s.rest(ctx, conn, rest) {
			return
		}
		visitor = s.sleep(ctx, began)
	}
}

// sleep makes a rest longer if the console has no visitor, because listing thousands of queues is much of the
// work of an idle node. If a visitor ends it, sleep returns a channel to close after the next sample.
func (s *sampler) sleep(ctx context.Context, since time.Time) (visitor chan struct{}) {
	var left time.Duration
	s.mu.Lock()
	if s.err == nil && s.now.counts.listed <= rereadMax && time.Since(s.visited) > samplerInUse {
		left = min(time.Duration(s.now.counts.listed)*unvisitedRest, unvisitedMax) - time.Since(since)
	}
	s.asleep = left > 0
	s.mu.Unlock()
	if left <= 0 {
		return nil
	}
	select {
	case visitor = <-s.rereads:
	case <-time.After(left):
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.asleep = false
	return visitor
}

// visit notes a request of the user. If the sampler sleeps, visit waits a short time for a new sample.
func (s *sampler) visit(ctx context.Context) {
	s.mu.Lock()
	asleep := s.asleep
	s.visited = time.Now()
	s.mu.Unlock()
	if asleep {
		s.showChange(ctx)
	}
}

// rest serves showChange for a time. It returns false if ctx has ended.
func (s *sampler) rest(ctx context.Context, conn *client.Conn, d time.Duration) bool {
	for over := time.After(d); ; {
		select {
		case done := <-s.rereads:
			s.reread(ctx, conn)
			close(done)
		case <-over:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// showChange waits a short time for a sample that has the result of an action, so that the next page
// does not contradict its report.
func (s *sampler) showChange(ctx context.Context) {
	if last := s.last(); last == nil || last.counts.listed > rereadMax {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, rereadWait)
	defer cancel()
	done := make(chan struct{})
	select {
	case s.rereads <- done:
		select {
		case <-done:
		case <-ctx.Done():
		}
	case <-ctx.Done():
	}
}

// reread replaces the queues and findings of the last sample. It asks the leaders, because the node may
// not have applied an action yet. Rates and histories stay: one message in a few milliseconds would be a peak.
func (s *sampler) reread(ctx context.Context, conn *client.Conn) {
	ctx, cancel := context.WithTimeout(ctx, rereadWait)
	defer cancel()
	next := *s.regular
	next.at, next.queues, next.missing, next.counts, next.totals = time.Now(), nil, nil, queueCounts{}, totals{}
	earlier := s.samples()
	for info, err := range conn.Queues(ctx, "", client.MissingShards(&next.missing)) {
		if err != nil {
			return // the next regular sample shows the change, or the error
		}
		next.keep(info, earlier, s.o.Memory)
	}
	for i, q := range next.queues {
		next.queues[i] = s.regular.measure(q.QueueInfo)
		next.totals.add(next.queues[i])
	}
	s.find(ctx, conn, &next)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now = &next
}

// last returns the last sample, or nil.
func (s *sampler) last() *sample {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.now
}

func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

var errConnecting = errors.New("the console is not connected to the cluster yet")

// old returns why there was no new sample for a while, or "".
func (s *sampler) old() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.now == nil || s.err == nil || time.Since(s.now.at) < 2*sampleEvery {
		return ""
	}
	return "These values are from " + words.Ago(time.Since(s.now.at)) + ", because the node does not answer: " + shown(s.err.Error())
}

// await returns the last sample. It waits for the first one.
func (s *sampler) await(ctx context.Context) (*sample, error) {
	select {
	case <-s.tried:
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.now == nil {
		return nil, errors.Join(errConnecting, s.err)
	}
	return s.now, nil
}

// nodes returns the names of the connected node and of the leader, or "". A cluster with shards has no
// single leader.
func (s *sampler) nodes() (connected, leader string, sharded bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != nil {
		connected = s.conn.Node()
	}
	if s.now == nil || len(s.now.cluster.Groups) == 0 {
		return connected, "", false
	}
	if s.now.cluster.Sharded() {
		return connected, "", true
	}
	return connected, s.now.cluster.Groups[0].Leader, false
}

// history returns the points of a queue in a range, or of all queues together for "", and the last sample.
func (s *sampler) history(queue string, r history.Range) (points []history.Point, last history.Point) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if queue == "" {
		return s.total.Points(r), s.total.Last()
	}
	if x := s.queues[queue]; x != nil {
		return x.Points(r), x.Last()
	}
	return nil, history.Point{}
}

// grown returns by how many messages the backlog of a queue has grown in the last minutes.
func (s *sampler) grown(queue string) float32 {
	points, last := s.history(queue, history.Recent)
	if len(points) == 0 {
		return 0
	}
	return last.Backlog - points[0].Backlog
}

func (s *sampler) read(ctx context.Context, conn *client.Conn) (*sample, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	next := &sample{at: time.Now(), may: s.o.rightsOf(s.user)}
	last, earlier := s.regular, s.samples()
	for q, err := range conn.Queues(ctx, "", client.Stale(), client.MissingShards(&next.missing)) {
		if err != nil {
			return nil, err
		}
		next.keep(q, earlier, s.o.Memory)
	}
	if len(next.missing) == 0 { // otherwise most of the time was spent waiting
		next.took = time.Since(next.at)
	}
	var err error
	if next.cluster, err = status.ClusterOf(ctx, conn); err != nil {
		return nil, err
	}
	if len(next.missing) == 0 {
		next.traffic = readTraffic(ctx, conn, last)
		next.took += time.Since(next.traffic.at)
	}
	s.mu.Lock()
	s.add(last, next)
	s.mu.Unlock()
	next.seesAll = s.seesAll(ctx, conn, last)
	s.find(ctx, conn, next)
	return next, nil
}

// find gives a sample its drops and its findings.
func (s *sampler) find(ctx context.Context, conn *client.Conn, next *sample) {
	asking, cancel := context.WithTimeout(ctx, dropsWait)
	defer cancel()
	drops, err := conn.Drops(asking, "", client.Stale(), client.MissingShards(new([]string)))
	next.drops = drops
	if err != nil && s.regular != nil { // the rest of the sample is still of use
		next.drops = s.regular.drops
	}
	next.unroutable = status.UnroutableOf(next.drops, next.at)
	if next.seesAll && len(next.unroutable) > 0 {
		status.AddSenders(asking, conn, next.unroutable)
	}
	next.linkUnroutable(asking, conn)
	next.unroutable = next.withoutRepaired(asking, conn)
	next.found = s.finder.Find(ctx, conn, &finding.Sample{At: next.at, Queues: next.queues, Missing: next.missing, Cluster: next.cluster,
		Drops: next.drops, Unroutable: next.unroutable, MayLook: func(queue string) bool { return next.may(access.Look, queue) }, Grown: s.grown})
	next.findings = finding.Rank(next.found)
}

// seesAll reports whether the user may look at every queue. A console without users does not know the
// rights of its connection, and asks for a list that needs this right. It stops at the first refusal,
// because each goes into the audit log.
func (s *sampler) seesAll(ctx context.Context, conn *client.Conn, last *sample) bool {
	if s.o.Users != nil {
		return s.o.rightsOf(s.user)(access.Look, access.All)
	}
	if last != nil && !last.seesAll {
		return false
	}
	for _, err := range conn.Internal().ConnectionsOf(ctx, access.AdminUser, client.Stale()) {
		return !errors.Is(err, client.ErrDenied)
	}
	return true
}

// add calculates the rates since the last sample, and continues the histories. The caller holds s.mu.
func (s *sampler) add(last, next *sample) {
	var earlier []status.Queue
	if last != nil {
		earlier = last.queues
	}
	full := false // no further queue can get a history
	seen := make(map[string]bool, len(s.queues))
	for i := range next.queues {
		q := &next.queues[i]
		for len(earlier) > 0 && earlier[0].Name < q.Name {
			earlier = earlier[1:]
		}
		var before *client.QueueInfo
		if len(earlier) > 0 && earlier[0].Name == q.Name {
			before = earlier[0].QueueInfo
		} else if last.couldSee(q.Name) && last.upToDate(q.Shard) { // the queue is new
			before = &client.QueueInfo{Incarnation: q.Incarnation}
		}
		q.Age = ageOf(q.QueueInfo, next.at)
		if before != nil && before.Incarnation == q.Incarnation {
			r, known := health.CountersOf(q.QueueInfo).Since(health.CountersOf(before), next.at.Sub(last.at))
			q.In, q.Out, q.Rated = float32(r[health.Published]), float32(r[health.Acked]), known
			q.Failing, q.Left = float32(r[health.Failed]), float32(r[health.Left])
		}
		next.totals.add(*q)
		s.finder.Note(q.QueueInfo, before, next.at)
		x := s.queues[q.Name]
		if x == nil || x.queueID != q.Incarnation {
			if (q.In+q.Out+q.Failing == 0 && q.Backlog() == 0) || full {
				continue
			}
			if full = !s.room(next); full {
				continue
			}
			x = &series{queueID: q.Incarnation, used: next.at}
			if last.couldSee(q.Name) {
				x.Add(history.Point{}, last.at)
			}
			s.queues[q.Name] = x
		}
		seen[q.Name], x.shard = true, q.Shard
		if q.In+q.Out+q.Failing > 0 {
			x.used = next.at
		}
		x.Add(history.Point{In: q.In, Out: q.Out, Failed: q.Failing, Backlog: float32(q.Backlog()), Age: float32(q.Age.Seconds())}, next.at)
	}
	maps.DeleteFunc(s.queues, func(name string, x *series) bool { return !seen[name] && !slices.Contains(next.missing, x.shard) })
	t := &next.totals
	s.total.Add(history.Point{In: t.In, Out: t.Out, Failed: t.Failing, Backlog: float32(t.Ready + t.Leased + t.Waiting), Age: float32(t.Age.Seconds())}, next.at)
}

// room reports whether a queue may get a history, and drops the one that was idle longest. The
// caller holds s.mu.
func (s *sampler) room(next *sample) bool {
	if len(s.queues) < seriesMax {
		return true
	}
	idle, name := next.at.Add(-time.Minute), ""
	for n, x := range s.queues {
		if x.used.Before(idle) {
			idle, name = x.used, n
		}
	}
	delete(s.queues, name)
	return name != ""
}
