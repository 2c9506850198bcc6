package console

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

const (
	sampleEvery = 5 * time.Second
	sampleRest  = 20                     // the sampler rests this many times longer than it took to list the queues
	queueRest   = 500 * time.Microsecond // and at least this long for each queue and dead-letter queue
	seriesMax   = 1000
	reconnect   = time.Second
)

// sampler reads the queues that one user may see at regular intervals. A node answers from its
// own replica, so that the leader has no work with it, and the history survives a change of
// leader. For a shard of which it has no replica, it asks another node.
type sampler struct {
	o       *Options
	user    string
	tried   chan struct{} // closed after the first attempt to read
	outages outages

	mu     sync.Mutex
	conn   *client.Conn // nil until it is connected
	err    error        // of the last attempt to connect or to read
	now    *sample      // nil before the first one
	total  series
	queues map[string]*series // of the queues that were used last
}

// sample is the state at one time. Only sorted changes after it was read.
type sample struct {
	at       time.Time
	took     time.Duration      // to list the queues
	queues   []client.QueueInfo // by name
	missing  []string           // shards that did not answer
	cluster  clusterState
	may      rights // of its user; nil: all
	seesAll  bool   // its user may look at every queue
	findings []finding
	rates    map[string]point
	total    point
	backlog  uint64   // messages of all queues
	dead     uint64   // messages of all dead-letter queues
	sorted   sync.Map // results of sortedBy
}

// upToDate reports whether a shard had answered, and the node had caught up with it. If not, queues may
// be missing in the sample.
func (s *sample) upToDate(shard string) bool {
	i := slices.IndexFunc(s.cluster.Groups, func(g client.GroupInfo) bool { return g.Shard == shard })
	if i < 0 || slices.Contains(s.missing, shard) {
		return false
	}
	g := &s.cluster.Groups[i]
	if own := slices.IndexFunc(g.Members, func(m client.MemberInfo) bool { return m.Node == s.cluster.Node }); own >= 0 {
		return g.Members[own].Healthy
	}
	return s.cluster.Sharded() && g.Leader != ""
}

// couldSee reports whether a queue would be in the sample if it had existed. s may be nil.
func (s *sample) couldSee(queue string) bool {
	return s != nil && (s.may == nil || s.may(access.Any, queue))
}

func newSampler(o *Options, user string) *sampler {
	return &sampler{o: o, user: user, tried: make(chan struct{}), queues: map[string]*series{}}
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
		if tried(); !pause(ctx, reconnect) {
			return
		}
	}
}

func (s *sampler) readRepeatedly(ctx context.Context, conn *client.Conn, tried func()) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { s.outages.watch(ctx, conn) })
	for {
		began := time.Now()
		next, err := s.read(ctx, conn)
		s.mu.Lock()
		if s.err = err; err == nil {
			s.now = next
		}
		s.mu.Unlock()
		tried()
		rest := sampleEvery - time.Since(began)
		if err == nil {
			rest = max(rest, sampleRest*next.took, time.Duration(len(next.queues))*queueRest)
		}
		if !pause(ctx, rest) {
			return
		}
	}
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
	return "These values are from " + agoText(time.Since(s.now.at)) + ", because the node does not answer: " + shown(s.err.Error())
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

// history returns copies of the series of a queue, or of all queues together for "".
func (s *sampler) history(queue string) (recent, hour []point) {
	s.mu.Lock()
	defer s.mu.Unlock()
	x := &s.total
	if queue != "" {
		if x = s.queues[queue]; x == nil {
			return nil, nil
		}
	}
	return slices.Clone(x.recent), slices.Clone(x.hour)
}

func (s *sampler) read(ctx context.Context, conn *client.Conn) (*sample, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	next := &sample{at: time.Now(), may: s.o.rightsOf(s.user), rates: map[string]point{}}
	last := s.now // only this goroutine changes it
	if last != nil {
		next.queues = make([]client.QueueInfo, 0, len(last.queues)+len(last.queues)/16)
	}
	for q, err := range conn.Queues(ctx, "", client.Stale(), client.MissingShards(&next.missing)) {
		if err != nil {
			return nil, err
		}
		next.queues = append(next.queues, q)
	}
	if len(next.missing) == 0 { // otherwise most of the time was spent waiting
		next.took = time.Since(next.at)
	}
	var err error
	if next.cluster, err = clusterOf(ctx, conn); err != nil {
		return nil, err
	}
	s.mu.Lock()
	s.add(last, next)
	s.mu.Unlock()
	next.seesAll = s.seesAll(ctx, conn, last)
	next.findings = find(ctx, conn, next, s.changesOf)
	return next, nil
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
	for _, err := range conn.ConnectionsOf(ctx, access.AdminUser, client.Stale()) {
		return !errors.Is(err, client.ErrDenied)
	}
	return true
}

// add calculates the rates since the last sample. The caller holds s.mu.
func (s *sampler) add(last, next *sample) {
	var before []client.QueueInfo
	var seconds float32
	if last != nil {
		seconds = float32(next.at.Sub(last.at).Seconds())
		before = last.queues
	}
	full := false // no further queue can get a history
	seen := make(map[string]bool, len(s.queues))
	for i := range next.queues {
		q := &next.queues[i]
		for len(before) > 0 && before[0].Name < q.Name {
			before = before[1:]
		}
		var b *client.QueueInfo
		if len(before) > 0 && before[0].Name == q.Name {
			b = &before[0]
		} else if last.couldSee(q.Name) && last.upToDate(q.Shard) { // the queue is new
			b = &client.QueueInfo{Incarnation: q.Incarnation}
		}
		p := point{backlog: float32(backlog(q)), dead: q.Dead}
		if !q.OldestReady.IsZero() {
			p.age = float32(max(0, next.at.Sub(q.OldestReady).Seconds()))
		}
		if b != nil && b.Incarnation == q.Incarnation && seconds > 0 {
			p.in, p.out = float32(less(q.Published, b.Published))/seconds, float32(less(q.Acked, b.Acked))/seconds
		}
		if q.DeadLetter != "" { // a dead-letter queue has the same messages once more
			next.total.in, next.total.out = next.total.in+p.in, next.total.out+p.out
			next.total.backlog += p.backlog
			next.total.age = max(next.total.age, p.age)
			next.backlog += backlog(q)
		} else {
			next.dead += backlog(q)
		}
		if p.in+p.out > 0 {
			next.rates[q.Name] = p
		}
		x := s.queues[q.Name]
		if x == nil || x.queueID != q.Incarnation {
			if p.in+p.out+p.backlog == 0 || full {
				continue
			}
			if full = !s.room(next); full {
				continue
			}
			x = &series{queueID: q.Incarnation}
			if b != nil {
				x.add(point{dead: b.Dead}, last.at)
			} else if last.couldSee(q.Name) {
				x.add(point{}, last.at)
			}
			s.queues[q.Name] = x
		}
		seen[q.Name], x.shard = true, q.Shard
		x.add(p, next.at)
	}
	for name, x := range s.queues {
		if !seen[name] && !slices.Contains(next.missing, x.shard) {
			delete(s.queues, name)
		}
	}
	s.total.add(next.total, next.at)
}

// less returns how much a counter has grown. It can be smaller after a restart of the node.
func less(now, before uint64) uint64 { return now - min(now, before) }

func backlog(q *client.QueueInfo) uint64 {
	return q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked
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

// point is what happened to a queue at one time.
type point struct {
	at      int64   // Unix time in seconds
	in, out float32 // messages a second
	backlog float32 // messages
	age     float32 // of the oldest ready message, in seconds
	dead    uint64  // dead letters so far
}

const (
	recentPoints = 120 // 10 minutes
	hourPoints   = 60
	perMinute    = int(time.Minute / sampleEvery)
)

// series is the history of a queue: the last ten minutes, and the last hour by minutes.
type series struct {
	queueID uint64
	shard   string
	recent  []point
	hour    []point
	minute  int       // points since the last minute
	used    time.Time // when a message was last published or acked
}

func (x *series) add(p point, at time.Time) {
	if p.in+p.out > 0 || x.used.IsZero() {
		x.used = at
	}
	p.at = at.Unix()
	x.recent = push(x.recent, p, recentPoints)
	if x.minute++; x.minute < perMinute {
		return
	}
	x.minute = 0
	mean := p
	last := x.recent[max(0, len(x.recent)-perMinute):]
	mean.in, mean.out = 0, 0
	for _, p := range last {
		mean.in += p.in / float32(len(last))
		mean.out += p.out / float32(len(last))
	}
	x.hour = push(x.hour, mean, hourPoints)
}

func push(to []point, p point, most int) []point {
	if len(to) < most {
		return append(to, p)
	}
	copy(to, to[1:])
	to[most-1] = p
	return to
}

// timeOf returns the time from the first point to the last one. With many queues, the sampler
// rests longer than sampleEvery.
func timeOf(points []point) time.Duration {
	return time.Duration(points[len(points)-1].at-points[0].at) * time.Second
}

// changes is what happened to a queue since its first recent point.
type changes struct {
	dead  uint64  // new dead letters
	grown float32 // by how many messages the backlog has grown
	over  time.Duration
}

func (s *sampler) changesOf(queue string) changes {
	s.mu.Lock()
	defer s.mu.Unlock()
	x := s.queues[queue]
	if x == nil || len(x.recent) < 2 {
		return changes{}
	}
	first, last := x.recent[0], x.recent[len(x.recent)-1]
	return changes{dead: less(last.dead, first.dead), grown: last.backlog - first.backlog, over: timeOf(x.recent)}
}
