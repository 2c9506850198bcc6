package server_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/transport/access"
)

// routeRow is a request for a route, and what it needs. See routeScene for the words in braces.
type routeRow struct {
	needs   string // verbs; "": only a login
	public  bool   // needs no login
	probe   bool   // needs no TLS either
	path    string // "": that of the pattern
	values  string // of the query or form
	status  int    // if it is allowed; 0: 200, or 303 for a POST
	filters bool   // with rights on other names, it shows nothing
	changes bool   // routeScene.state differs afterwards
	kept    bool   // it needs routeScene.keep
}

var routeRows = map[string]routeRow{
	"GET /livez":           {public: true, probe: true},
	"GET /readyz":          {public: true, probe: true},
	"GET /{$}":             {public: true, status: http.StatusFound},
	"GET /metrics":         {needs: "look"},
	"GET /metrics/queues":  {needs: "look"},
	"/debug/pprof/":        {needs: "admin", path: "/debug/pprof/goroutine"},
	"/debug/pprof/cmdline": {needs: "admin"},
	"/debug/pprof/profile": {needs: "admin", values: "seconds=1"},
	"/debug/pprof/symbol":  {needs: "admin"},
	"/debug/pprof/trace":   {needs: "admin", values: "seconds=0.01"},

	"GET /console/static/console.css": {public: true},
	"GET /console/static/console.js":  {public: true},
	"GET /console/static/icon.svg":    {public: true},
	"GET /console/login":              {public: true},
	"POST /console/login":             {public: true, values: "token={token}"},
	"POST /console/logout":            {public: true},

	"/console/":                            {path: "/console/nothing", status: http.StatusNotFound},
	"GET /console/{$}":                     {},
	"GET /console/flow":                    {},
	"GET /console/queues":                  {},
	"GET /console/dead":                    {},
	"GET /console/topics":                  {},
	"GET /console/exchanges":               {},
	"GET /console/policies":                {},
	"GET /console/policies/show":           {status: http.StatusNotFound},
	"GET /console/shards":                  {},
	"GET /console/cluster":                 {},
	"GET /console/design":                  {},
	"GET /console/schedules":               {},
	"GET /console/histories":               {kept: true},
	"GET /console/do/{action}":             {needs: "manage", path: "/console/do/settings", values: "queue={queue}"},
	"GET /console/messages/{id}/body":      {needs: "look consume", values: "queue={queue}"},
	"GET /console/queues/{queue}":          {needs: "any"},
	"GET /console/topics/{topic}":          {needs: "any"},
	"GET /console/exchanges/{exchange}":    {needs: "any"},
	"GET /console/queues/{queue}/messages": {needs: "look"},
	"GET /console/messages/{id}":           {needs: "look", values: "queue={queue}"},
	"GET /console/trace":                   {needs: "look", filters: true, values: "find={id}"},
	"GET /console/dead/{queue}":            {needs: "look", path: "/console/dead/{queue}.dlq"},

	"POST /console/do/create":           {needs: "manage", changes: true, values: "queue={queue}-new"},
	"POST /console/do/pause":            {needs: "manage", changes: true, values: "queue={queue}"},
	"POST /console/do/resume":           {needs: "manage", changes: true, values: "queue={stopped}"},
	"POST /console/do/breaker-open":     {needs: "manage", changes: true, values: "queue={queue}"},
	"POST /console/do/breaker-close":    {needs: "manage", changes: true, values: "queue={stopped}"},
	"POST /console/do/purge":            {needs: "manage", changes: true, values: "queue={queue}&typed={queue}"},
	"POST /console/do/delete":           {needs: "manage", changes: true, values: "queue={queue}&typed={queue}"},
	"POST /console/do/message-requeue":  {needs: "manage", changes: true, values: "queue={queue}&id={id}&place={place}"},
	"POST /console/do/message-now":      {needs: "manage", changes: true, values: "queue={queue}&id={id}&place={place}"},
	"POST /console/do/message-delete":   {needs: "manage", changes: true, values: "queue={queue}&id={id}&place={place}"},
	"POST /console/do/message-return":   {needs: "manage consume publish", changes: true, values: "queue={queue}.dlq&id={dead}&place={dead place}"},
	"POST /console/do/message-edit":     {needs: "look manage consume publish", changes: true, values: "queue={queue}&id={id}&body=new"},
	"POST /console/do/redrive":          {needs: "look manage consume publish", changes: true, values: "queue={queue}.dlq&error=rejected:+wrong"},
	"POST /console/do/settings":         {needs: "manage", changes: true, values: "queue={queue}&lease=5m&dlq-ttl=7d&typed={queue}"},
	"POST /console/do/group-resume":     {needs: "manage", values: "queue={queue}&group=g"},
	"POST /console/do/publish":          {needs: "publish", changes: true, values: "queue={queue}&body=test"},
	"POST /console/do/message-move":     {needs: "manage consume publish", changes: true, values: "queue={queue}&id={id}@{place}&to={stopped}"},
	"POST /console/do/topic-create":     {needs: "manage", changes: true, values: "topic={topic}-new"},
	"POST /console/do/topic-delete":     {needs: "manage", changes: true, values: "topic={topic}&typed={topic}&if-unused=true"},
	"POST /console/do/subscribe":        {needs: "manage consume", changes: true, values: "topic={topic}&queue={queue}-new"},
	"POST /console/do/exchange-create":  {needs: "manage", changes: true, values: "exchange={exchange}-new"},
	"POST /console/do/exchange-delete":  {needs: "manage", changes: true, values: "exchange={exchange}&typed={exchange}"},
	"POST /console/do/bind":             {needs: "manage consume publish", changes: true, values: "exchange={exchange}&destination={queue}&key=new"},
	"POST /console/do/unbind":           {needs: "manage", changes: true, values: "exchange={exchange}&destination={queue}"},
	"POST /console/do/keep":             {needs: "manage consume", changes: true, values: "source={queue}&for=1d&max-bytes=1MiB&max-memory=1MiB"},
	"POST /console/do/keep-stop":        {needs: "manage", changes: true, kept: true, values: "source={stopped}&typed={stopped}"},
	"POST /console/do/replay":           {needs: "consume publish", changes: true, kept: true, values: "source={stopped}&to={queue}&id={kept}"},
	"POST /console/do/replay-cancel":    {needs: "manage", changes: true, kept: true, values: "queue={stopped}&replay={replay}"},
	"POST /console/do/schedule-add":     {needs: "manage publish", changes: true, values: "target={queue}&schedule=new&every=7d"},
	"POST /console/do/schedule-change":  {needs: "manage publish", changes: true, values: "target={queue}&schedule=running&every=8d"},
	"POST /console/do/schedule-run":     {needs: "manage publish", changes: true, values: "target={queue}&schedule=running"},
	"POST /console/do/schedule-pause":   {needs: "manage", changes: true, values: "target={queue}&schedule=running"},
	"POST /console/do/schedule-resume":  {needs: "manage publish", changes: true, values: "target={queue}&schedule=paused"},
	"POST /console/do/schedule-delete":  {needs: "manage", changes: true, values: "target={queue}&schedule=running"},
	"POST /console/do/connection-close": {needs: "admin", values: "connection={connection}"},
	"POST /console/do/transfer-leader":  {needs: "admin", values: "node=n1"},
}

func TestEveryRouteHasARow(t *testing.T) {
	routes := server.Routes(t)
	slices.Sort(routes)
	require.Equal(t, slices.Sorted(maps.Keys(routeRows)), slices.Compact(routes))
}

func TestEveryRouteNeedsExactlyItsRights(t *testing.T) {
	t.Parallel()
	node := startSecureConsole(t)
	user := access.User{Name: "ann"}
	token := node.addUser(&user)
	for i, pattern := range slices.Sorted(maps.Keys(routeRows)) {
		t.Run(pattern, func(t *testing.T) {
			n := *node
			n.T = t
			s := routeScene{consoleNode: &n, routeRow: routeRows[pattern], pattern: pattern, prefix: fmt.Sprintf("r%d.", i), user: user, token: token}
			s.prepare()
			s.check()
		})
	}
}

// routeScene has the queues for one row. Their names begin with prefix.
type routeScene struct {
	*consoleNode
	routeRow
	pattern, prefix string
	user            access.User
	token           string
	words           *strings.Replacer
}

// prepare creates {queue} with the delayed message {id} and the dead letter {dead}, the queue
// {stopped} that is paused and has an open breaker, {topic}, and {exchange} with a binding to
// {queue}. That has the schedules "running" and "paused".
func (s *routeScene) prepare() {
	ctx, queue, stopped, topic := s.Context(), s.prefix+"queue", s.prefix+"stopped", s.prefix+"topic"
	for _, name := range []string{queue, stopped} {
		require.NoError(s, s.conn.CreateQueue(ctx, name, client.QueueSettings{Breaker: true}))
	}
	require.NoError(s, s.conn.PauseQueue(ctx, stopped))
	require.NoError(s, s.conn.OpenBreaker(ctx, stopped))
	require.NoError(s, s.conn.CreateTopic(ctx, topic, client.TopicSettings{}))
	_, err := s.conn.CreateExchange(ctx, s.prefix+"exchange", client.Exchange{})
	require.NoError(s, err)
	require.NoError(s, s.conn.Bind(ctx, client.Binding{Source: s.prefix + "exchange", Destination: queue}))
	for _, name := range []string{"running", "paused"} {
		_, err = s.conn.Schedules().Create(ctx, client.Schedule{Target: queue, Name: name, Every: 24 * time.Hour, Paused: name == "paused"})
		require.NoError(s, err)
	}
	s.publish(queue, "1")
	s.kill(queue, func(string) string { return "wrong" })
	_, err = s.conn.Publish(ctx, queue, client.Message{Delay: time.Hour, GroupKey: "g"})
	require.NoError(s, err)
	delayed, dead := s.message(queue), s.message(queue+".dlq")
	var kept, replay string
	if s.kept {
		kept, replay = s.keep(stopped)
	}
	s.words = strings.NewReplacer("{$}", "", "{kept}", kept, "{replay}", replay, "{queue}", queue, "{stopped}", stopped, "{topic}", topic, "{exchange}", s.prefix+"exchange", "{token}", s.token,
		"{id}", delayed.ID.String(), "{dead}", dead.ID.String(), "{connection}", s.adminConnection(),
		"{place}", fmt.Sprint(delayed.Place), "{dead place}", fmt.Sprint(dead.Place))
}

// keep gives a queue a history with the message {kept}, and the replay {replay}, which waits because the queue is full.
func (s *routeScene) keep(queue string) (kept, replay string) {
	ctx := s.Context()
	require.NoError(s, s.conn.Keep(ctx, queue, client.HistorySettings{For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}))
	require.NoError(s, s.conn.ChangeQueue(ctx, queue, client.QueueChange{Settings: client.QueueSettings{MaxMessages: 1}}))
	s.publish(queue, "kept")
	r, err := s.conn.StartReplay(ctx, queue, client.ReplayOptions{})
	require.NoError(s, err)
	return s.message(queue).ID.String(), fmt.Sprint(r.ID)
}

func (s *routeScene) message(queue string) (only client.MessageRef) {
	for m, err := range s.conn.Browse(s.Context(), queue, client.Filter{}) {
		require.NoError(s, err)
		only = m.MessageRef
	}
	return only
}

func (s *routeScene) adminConnection() (id string) {
	for c, err := range s.conn.Connections(s.Context()) {
		require.NoError(s, err)
		if c.User == access.AdminUser && c.Name != broker.ReplayClient { // those come and go
			id = c.ID
		}
	}
	return id
}

// state describes the queues with their messages and schedules, the topics and the exchanges.
func (s *routeScene) state() (lines []string) {
	for q, err := range s.conn.Queues(s.Context(), s.prefix) {
		require.NoError(s, err)
		lines = append(lines, fmt.Sprint(q.Name, q.Paused, q.Breaker.State, q.Settings, q.Rules))
		if q.Replay != nil {
			lines = append(lines, q.Replay.State.String())
		}
		for m, err := range s.conn.Browse(s.Context(), q.Name, client.Filter{}) {
			require.NoError(s, err)
			lines = append(lines, fmt.Sprint(m.ID, m.Place, m.State))
		}
	}
	for x, err := range s.conn.Schedules().List(s.Context(), client.ScheduleFilter{Target: s.prefix + "queue"}) {
		if !errors.Is(err, client.ErrNotFound) { // its queue is deleted
			require.NoError(s, err)
			lines = append(lines, fmt.Sprint(x.Name, x.Every, x.Paused))
		}
	}
	for h, err := range s.conn.Histories(s.Context(), s.prefix) {
		require.NoError(s, err)
		lines = append(lines, h.Name)
	}
	for topic, err := range s.conn.Topics(s.Context(), s.prefix) {
		require.NoError(s, err)
		lines = append(lines, topic.Name)
	}
	for e, err := range s.conn.Exchanges(s.Context(), s.prefix) {
		require.NoError(s, err)
		lines = append(lines, fmt.Sprint(e.Name, e.Bindings))
	}
	return lines
}

// request requires a status, or with 0 that of an allowed request.
func (s *routeScene) request(from *consoleNode, status int, why string) string {
	s.Helper()
	path, values := s.words.Replace(cmp.Or(s.path, s.pattern[strings.Index(s.pattern, "/"):])), s.words.Replace(s.values)
	var got, allowed int
	var page string
	if strings.HasPrefix(s.pattern, http.MethodPost) {
		form, err := url.ParseQuery(values)
		require.NoError(s, err)
		got, page = from.post(path, form)
		allowed = http.StatusSeeOther
	} else {
		got, page = from.get(path + "?" + values)
		allowed = http.StatusOK
	}
	require.Equal(s, cmp.Or(status, s.status, allowed), got, "%s: %s", why, page)
	return page
}

// grant gives the user exactly these verbs, on the names that begin with prefix.
func (s *routeScene) grant(prefix string, verbs ...string) {
	u := s.user
	u.Admin = slices.Contains(verbs, "admin")
	for verb, patterns := range map[string]*[]string{"publish": &u.Publish, "consume": &u.Consume, "manage": &u.Manage, "look": &u.Look} {
		if slices.Contains(verbs, verb) || (verb == "publish" && slices.Contains(verbs, "any")) {
			*patterns = []string{prefix + ">"}
		}
	}
	s.setUser(u)
}

func (s *routeScene) check() {
	before, connection := s.state(), s.adminConnection()
	plain := *s.consoleNode
	plain.http = "http://" + s.conf.HTTP
	if s.probe {
		s.request(&plain, 0, "without TLS")
	} else {
		require.Contains(s, s.request(&plain, http.StatusForbidden, "without TLS"), "use https://")
	}
	if s.public {
		s.request(s.consoleNode, 0, "without credentials")
		return
	}
	s.request(s.consoleNode, http.StatusUnauthorized, "without credentials")

	ann, needs := s.with("Authorization", "Bearer "+s.token), strings.Fields(s.needs)
	all := []string{"publish", "consume", "manage", "look"}
	if strings.Contains(s.pattern, console.Path) {
		ann = s.logIn(s.token)
		s.grant("other.", all...)
		if len(needs) > 0 && !s.filters {
			s.request(ann, http.StatusForbidden, "with all rights on other names")
		} else {
			require.NotContains(s, s.request(ann, 0, "with all rights on other names"), s.prefix)
		}
	}
	for _, missing := range needs {
		s.grant("", slices.DeleteFunc(slices.Clone(all), func(verb string) bool { return verb == missing || missing == "any" })...)
		s.request(ann, http.StatusForbidden, "without "+missing)
	}
	require.Equal(s, before, s.state(), "after the refusals")
	require.Equal(s, connection, s.adminConnection(), "after the refusals")

	s.grant(s.prefix, needs...)
	s.request(ann, 0, "with exactly its rights")
	for end := time.Now().Add(20 * time.Second); s.changes && slices.Equal(before, s.state()); time.Sleep(10 * time.Millisecond) {
		require.True(s, time.Now().Before(end), "nothing has changed")
	}
}
