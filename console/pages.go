package console

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// view is a page before it is written.
type view struct {
	Page     string // name of its template
	Title    string
	Live     bool // the browser reads it again every few seconds
	Data     any
	Nav      string
	Node     string
	Leader   string
	Sharded  bool
	User     string // "" if the console has no login
	Login    bool   // the user can log in
	Logout   bool
	Write    bool   // the page shows its forms
	ReadOnly bool   // the console changes nothing, for any user
	Done     string // result of the last action
	Failure  string
	Old      string // why the values are old
}

var errNoPage = errors.New("there is no such page")

// show writes a page, or an error in place of its content.
func (c *caller) show(w http.ResponseWriter, r *http.Request, v view, err error) {
	status := http.StatusOK
	if err != nil {
		status, v = statusOf(err), failureView(r, err)
	}
	o := &c.console.o
	v.Write, v.ReadOnly = v.Write && o.Write, !o.Write
	v.Done, v.Old = cmp.Or(v.Done, r.URL.Query().Get("done")), c.sampler.old()
	v.Node, v.Leader, v.Sharded = c.sampler.nodes()
	if c.principal.User == access.AnonymousUser {
		v.Login = o.Users.Rules().Revision() > 0
	} else {
		v.User, v.Logout = c.principal.User, !loginOf(r).IsZero()
	}
	c.console.write(w, r, status, v)
}

func failureView(r *http.Request, err error) view {
	// A refused page is not read again, because each refusal goes into the audit log.
	live := r.Method == http.MethodGet && statusOf(err) != http.StatusForbidden
	return view{Page: "failure", Title: "This page cannot be shown", Failure: shown(err.Error()), Live: live}
}

func (c *Console) write(w http.ResponseWriter, r *http.Request, status int, v view) {
	v.Nav = nav(r.URL.Path)
	var b bytes.Buffer
	if err := c.pages[v.Page].ExecuteTemplate(&b, "layout.html", v); err != nil {
		c.o.Logger.Error("console", "page", r.URL.Path, "err", err)
		http.Error(w, "The page could not be written. The log of the node says why.", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = b.WriteTo(w) // the browser may be gone
}

func nav(path string) string {
	first, _, _ := strings.Cut(strings.TrimPrefix(path, Path), "/")
	return first
}

func pathOf(name string) string     { return url.PathEscape(name) }
func queuePath(queue string) string { return Path + "queues/" + pathOf(queue) }
func messagePath(queue, id string) string {
	return Path + "messages/" + id + "?queue=" + url.QueryEscape(queue)
}

func pointIn(p point) float32      { return p.in }
func pointOut(p point) float32     { return p.out }
func pointBacklog(p point) float32 { return p.backlog }
func pointAge(p point) float32     { return p.age }

func charts(recent, hour []point) (all []template.HTML) {
	ofCount := func(v float32) string { return count(int(v)) }
	ofAge := func(v float32) string { return design.About(time.Duration(v * float32(time.Second))) }
	if len(hour)*perMinute <= len(recent)+perMinute {
		hour = nil // it shows nothing that recent does not show
	}
	for _, points := range [][]point{recent, hour} {
		if len(points) < 2 {
			continue
		}
		span := agoText(timeOf(points))
		all = append(all,
			chart("Messages a second", span, present, points, rateText, line{"published", "in", pointIn}, line{"acked", "out", pointOut}),
			chart("Waiting messages", span, present, points, ofCount, line{"", "backlog", pointBacklog}),
			chart("Oldest ready message", span, present, points, ofAge, line{"", "age", pointAge}))
	}
	return all
}

type overviewData struct {
	Findings []finding
	SeesAll  bool // the user may look at every queue
	Charts   []template.HTML
	Backlog  uint64
	In, Out  float32
	Queues   int
	Dead     uint64
	Nodes    string
	Busiest  []queueRow
}

func (c *caller) overview(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	findings := append(c.sampler.outages.findings(s.cluster.members(), time.Now()), s.findings...)
	slices.SortStableFunc(findings, func(a, b finding) int { return cmp.Compare(a.Level, b.Level) })
	d := overviewData{Findings: findings, SeesAll: s.seesAll, In: s.total.in, Out: s.total.out, Backlog: s.backlog, Dead: s.dead}
	members := s.cluster.members()
	d.Nodes = fmt.Sprintf("%d of %d", answering(members), len(members))
	d.Charts = charts(c.sampler.history(""))
	queues := s.sortedBy("busiest", func(q *client.QueueInfo, p point) float64 { return float64(p.in+p.out) + float64(backlog(q)) })
	d.Queues, d.Busiest = len(queues), c.rows(r.Context(), s, queues[:min(8, len(queues))])
	return view{Page: "overview", Title: "Overview", Live: true, Data: d}, nil
}

type queueRow struct {
	Name      string
	Original  string // see originalName
	Path      string
	Shard     string // "" in a cluster without shards
	Memory    bool
	Backlog   uint64
	Ready     uint64
	Consumers int
	Polled    bool
	In, Out   float32
	Age       time.Duration
	State     string
	Class     string
	Spark     template.HTML
}

func (c *caller) rows(ctx context.Context, s *sample, queues []*client.QueueInfo) (rows []queueRow) {
	for _, q := range queues {
		p := s.rates[q.Name]
		r := queueRow{Name: q.Name, Path: queuePath(q.Name), Backlog: backlog(q), Ready: q.Ready, Consumers: q.Consumers - q.ConsumersDetached, In: p.in, Out: p.out}
		r.Shard, r.Memory, r.Polled = q.Shard, q.Durability == client.DurabilityMemory, q.Polled
		if !q.OldestReady.IsZero() {
			r.Age = max(0, s.at.Sub(q.OldestReady))
		}
		r.Original = c.console.originals.of(ctx, c, q)
		r.State, r.Class = stateOf(q, r.Consumers)
		recent, _ := c.sampler.history(q.Name)
		r.Spark = spark(recent, pointBacklog)
		rows = append(rows, r)
	}
	return rows
}

// stateOf returns the state of a queue in a word or two.
func stateOf(q *client.QueueInfo, consumers int) (text, class string) {
	switch {
	case q.Paused:
		return "paused", "blocked"
	case q.Breaker.State == client.BreakerOpen:
		return "breaker open", "blocked"
	case q.Breaker.State == client.BreakerHalfOpen:
		return "breaker tests", "notice"
	case q.GroupsParked > 0:
		return "groups stopped", "blocked"
	case q.Ready > 0 && consumers <= 0 && !q.Polled:
		return "no consumer", "blocked"
	case backlog(q) == 0:
		return "empty", ""
	}
	return "works", "good"
}

const rowsPerPage = 100

type queuesData struct {
	Filter string
	Sort   string
	Sorts  []string
	Rows   []queueRow
	All    int
	Lacks  []string // shards that did not answer
	pager
}

// pager links to the pages before and after.
type pager struct{ Before, After string }

// rank returns the value by which a queue with these rates is sorted. The highest comes first.
type rank func(q *client.QueueInfo, rates point) float64

var sorts = map[string]rank{
	"name":      func(*client.QueueInfo, point) float64 { return 0 },
	"backlog":   func(q *client.QueueInfo, _ point) float64 { return float64(backlog(q)) },
	"published": func(_ *client.QueueInfo, p point) float64 { return float64(p.in) },
	"growth":    func(_ *client.QueueInfo, p point) float64 { return float64(p.in - p.out) },
	"age": func(q *client.QueueInfo, _ point) float64 {
		if q.OldestReady.IsZero() {
			return math.Inf(-1)
		}
		return -float64(q.OldestReady.UnixMilli())
	},
}

// sortedBy returns the queues, without dead-letter queues, by rank and then by name. Each order
// is calculated once for all browsers, so the caller must not change the result.
func (s *sample) sortedBy(order string, of rank) []*client.QueueInfo {
	if known, ok := s.sorted.Load(order); ok {
		return known.([]*client.QueueInfo)
	}
	var indexes []int
	ranks := make([]float64, len(s.queues))
	for i := range s.queues {
		if q := &s.queues[i]; q.DeadLetter != "" {
			indexes, ranks[i] = append(indexes, i), of(q, s.rates[q.Name])
		}
	}
	slices.SortFunc(indexes, func(a, b int) int { return cmp.Or(cmp.Compare(ranks[b], ranks[a]), a-b) })
	queues := make([]*client.QueueInfo, len(indexes))
	for i, at := range indexes {
		queues[i] = &s.queues[at]
	}
	s.sorted.Store(order, queues)
	return queues
}

func (c *caller) queues(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	values := r.URL.Query()
	d := queuesData{Filter: values.Get("filter"), Sort: cmp.Or(values.Get("sort"), "backlog"), Sorts: []string{"backlog", "published", "growth", "age", "name"}}
	order := sorts[d.Sort]
	if order == nil {
		return view{}, inputf("queues cannot be sorted by %q", d.Sort)
	}
	rows := s.sortedBy(d.Sort, order)
	if filter := strings.ToLower(d.Filter); filter != "" {
		rows = slices.DeleteFunc(slices.Clone(rows), func(q *client.QueueInfo) bool { return !strings.Contains(strings.ToLower(q.Name), filter) })
	}
	d.All, d.Lacks = len(rows), s.missing
	from, _ := strconv.Atoi(values.Get("from"))
	from = min(max(from, 0), len(rows))
	d.Rows = c.rows(r.Context(), s, rows[from:min(from+rowsPerPage, len(rows))])
	at := func(from int) string {
		values.Set("from", strconv.Itoa(from))
		return Path + "queues?" + values.Encode()
	}
	if from > 0 {
		d.Before = at(max(0, from-rowsPerPage))
	}
	if from+rowsPerPage < len(rows) {
		d.After = at(from + rowsPerPage)
	}
	return view{Page: "queues", Title: "Queues", Live: true, Write: c.managesSome(), Data: d}, nil
}

type queueData struct {
	client.QueueInfo
	Backlog  uint64
	State    string
	Class    string
	Reasons  []client.Reasoned
	Charts   []template.HTML
	Settings []setting
	Actions  []action
	DeadPath string
	Clients  clientList
	Original string // see originalName
	Bindings bindingList
}

func (c *caller) queue(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	name := r.PathValue("queue")
	q, err := conn.Queue(r.Context(), name)
	if err != nil {
		return view{}, err
	}
	d := queueData{QueueInfo: q, Backlog: backlog(&q), Settings: settingsOf(q.Settings), Actions: queueActions(&q)}
	d.State, d.Class = stateOf(&q, q.Consumers-q.ConsumersDetached)
	if d.Charts = charts(c.sampler.history(name)); q.DeadLetter != "" {
		d.DeadPath = Path + "dead/" + pathOf(q.DeadLetter)
	}
	d.Original, d.Bindings = c.console.originals.of(r.Context(), c, &q), queueBindings(r.Context(), c, &q)
	d.Clients.Missing = []string{"you lack the right look on this queue"}
	if c.may(access.Look, name) {
		e, err := conn.Explain(r.Context(), name)
		if err != nil {
			return view{}, err
		}
		d.Reasons, d.Clients = e.Reasons, consumersOf(r.Context(), conn, name)
	}
	return view{Page: "queue", Title: shown(name), Live: true, Write: c.may(access.Manage, name), Data: d}, nil
}

type topicsData struct {
	Topics []client.TopicInfo
	Lacks  []string // shards that did not answer
	More   bool
}

const topicsMax = 1000

func (c *caller) topics(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	var d topicsData
	for t, err := range conn.Topics(r.Context(), "", client.MissingShards(&d.Lacks)) {
		if err != nil {
			return view{}, err
		}
		if len(d.Topics) == topicsMax {
			d.More = true
			break
		}
		d.Topics = append(d.Topics, t)
	}
	return view{Page: "topics", Title: "Topics", Live: true, Data: d}, nil
}

type topicData struct {
	client.TopicInfo
	Subject       string
	Subscriptions []subscriptionRow
	More          bool
}

type subscriptionRow struct {
	client.QueueInfo
	Backlog uint64
	Path    string
	Gets    bool // a message with the subject
}

func (c *caller) topic(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	name := r.PathValue("topic")
	t, err := conn.Topic(r.Context(), name)
	if err != nil {
		return view{}, err
	}
	d := topicData{TopicInfo: t, Subject: r.URL.Query().Get("subject")}
	if d.Subject != "" {
		if err := client.CheckSubject(d.Subject); err != nil {
			return view{}, inputf("%v", err)
		}
	}
	for q, err := range conn.Subscriptions(r.Context(), name) {
		if err != nil {
			return view{}, err
		}
		if len(d.Subscriptions) == topicsMax {
			d.More = true
			break
		}
		d.Subscriptions = append(d.Subscriptions, subscriptionRow{q, backlog(&q), queuePath(q.Name), api.FilterMatches(cmp.Or(q.Filter, ">"), d.Subject)})
	}
	return view{Page: "topic", Title: shown(name), Live: true, Data: d}, nil
}

type clusterData struct {
	clusterState
	Findings []finding
	Clients  clientList
}

func (c *caller) cluster(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	info, err := clusterOf(r.Context(), conn)
	if err != nil {
		return view{}, err
	}
	return view{Page: "cluster", Title: "Cluster", Live: true, Write: c.may(access.Admin, ""), Data: clusterData{info, clusterFindings(info), connectionsOf(r.Context(), conn)}}, nil
}
