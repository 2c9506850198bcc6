package httpapi_test

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/httpapi"
	"github.com/ferrymq/ferrymq/transport/access"
)

// rightsRow is a request with the rights that it needs. In all of its texts, $Q is a queue with a dead
// letter and a message that is taken under the handle $H. $O is another queue, $T a topic, and $N a new name.
// $T is also an exchange, to which it is bound itself, as is $O. $O has the schedule s, and the delayed
// unique job "job" with the ID $I. For the routes of histories and replays, see addHistory.
type rightsRow struct {
	route, request, body string
	needs                []string // such as "manage $Q"; "any" stands for each of the four rights
}

var rightsTable = []rightsRow{
	{"list_queues", "GET queues", "", nil},
	{"create_queue", "PUT queues/$N", "", []string{"manage $N"}},
	{"create_queue", "PUT queues/$N", `{"dead_letter_target":"$O"}`, []string{"manage $N", "consume $N", "publish $O"}},
	{"show_queue", "GET queues/$Q", "", []string{"any $Q"}},
	{"update_queue", "PATCH queues/$Q", `{"lease_ms":5000}`, []string{"manage $Q"}},
	{"update_queue", "PATCH queues/$Q", `{"dead_letter_target":"$O"}`, []string{"manage $Q", "consume $Q", "publish $O"}},
	{"delete_queue", "DELETE queues/$Q", "", []string{"manage $Q"}},
	{"publish", "POST queues/$Q/messages", "x", []string{"publish $Q"}},
	{"publish", "POST queues/$Q/messages?reply_to=$O", "x", []string{"publish $Q", "publish $O"}},
	{"publish_batch", "POST queues/$Q/batch", `{"messages":[{"dedup_id":"k"}]}`, []string{"publish $Q"}},
	{"take", "POST queues/$Q/take", "", []string{"consume $Q"}},
	{"take", "POST queues/$O/take?wait_ms=10", "", []string{"consume $O"}},
	{"browse", "GET queues/$Q/messages", "", []string{"look $Q"}},
	{"browse", "GET queues/$Q/messages?bodies=true", "", []string{"look $Q", "consume $Q"}},
	{"browse", "GET queues/$O/messages?dedup_id=job", "", []string{"look $O", "consume $O"}},
	{"cancel_message", "DELETE queues/$O/messages?id=$I", "", []string{"look $O", "manage $O"}},
	{"cancel_message", "DELETE queues/$O/messages?dedup_id=job", "", []string{"look $O", "manage $O", "consume $O"}},
	{"pause_queue", "POST queues/$Q/pause", "", []string{"manage $Q"}},
	{"resume_queue", "POST queues/$Q/resume", "", []string{"manage $Q"}},
	{"explain", "GET queues/$Q/explain", "", []string{"look $Q"}},
	{"purge", "POST queues/$Q/purge", "", []string{"manage $Q"}},
	{"redrive", "POST queues/$Q/redrive", "", []string{"look $Q", "manage $Q", "consume $Q", "publish $Q"}},
	{"redrive", "POST queues/$Q/redrive?to=$O", "", []string{"look $Q", "manage $Q", "consume $Q", "publish $O"}},
	{"ack", "POST leases/$H/ack", "", []string{"consume $Q"}},
	{"nack", "POST leases/$H/nack", "", []string{"consume $Q"}},
	{"reject", "POST leases/$H/reject", "", []string{"consume $Q"}},
	{"extend", "POST leases/$H/extend", "", []string{"consume $Q"}},
	{"settle", "POST settle", `{"items":[{"handle":"$H","action":"ack"}]}`, []string{"consume $Q"}},
	{"commit", "POST commit", `{"settle":[{"handle":"$H","action":"ack"}],"publish":[{"to":"$O"}]}`, []string{"consume $Q", "publish $O"}},
	{"commit", "POST commit", `{"publish":[{"exchange":"$T"}]}`, []string{"publish $T"}},
	{"list_topics", "GET topics", "", nil},
	{"create_topic", "PUT topics/$N", "", []string{"manage $N"}},
	{"show_topic", "GET topics/$T", "", []string{"any $T"}},
	{"delete_topic", "DELETE topics/$T?if_unused=true", "", []string{"manage $T"}},
	{"delete_topic", "DELETE topics/$T", "", []string{"manage >"}},
	{"publish_to_topic", "POST topics/$T/messages", "x", []string{"publish $T"}},
	{"publish_batch_to_topic", "POST topics/$T/batch", `{"messages":[{"dedup_id":"k"}]}`, []string{"publish $T"}},
	{"subscribe", "PUT topics/$T/subscriptions/$N", "", []string{"consume $T", "manage $N"}},
	{"subscribe", "PUT topics/$T/subscriptions/$N", `{"required":true}`, []string{"consume $T", "manage $T", "manage $N"}},
	{"list_exchanges", "GET exchanges", "", nil},
	{"create_exchange", "PUT exchanges/$N", "", []string{"manage $N"}},
	{"create_exchange", "PUT exchanges/$N", `{"alternate":"$T"}`, []string{"manage $N", "consume $N", "publish $T"}},
	{"show_exchange", "GET exchanges/$T", "", []string{"any $T"}},
	{"delete_exchange", "DELETE exchanges/$T", "", []string{"manage $T"}},
	{"publish_to_exchange", "POST exchanges/$T/messages", "x", []string{"publish $T"}},
	{"bind", "PUT exchanges/$T/bindings?destination=$Q", "", []string{"consume $T", "manage $Q", "publish $Q"}},
	{"unbind", "DELETE exchanges/$T/bindings?destination=$T&to_exchange=true", "", []string{"manage $T"}},
	{"list_bindings", "GET exchanges/$T/bindings", "", []string{"any $T"}},
	{"list_queue_bindings", "GET queues/$O/bindings", "", []string{"any $O"}},
	{"list_schedules", "GET schedules", "", nil},
	{"put_schedule", "PUT schedules/$O/new", `{"cron":"@yearly"}`, []string{"manage $O", "publish $O"}},
	{"put_schedule", "PUT schedules/$O/s?replace=true", `{"cron":"@yearly"}`, []string{"manage $O", "publish $O"}},
	{"show_schedule", "GET schedules/$O/s", "", []string{"any $O"}},
	{"delete_schedule", "DELETE schedules/$O/s", "", []string{"manage $O"}},
	{"pause_schedule", "POST schedules/$O/s/pause", "", []string{"manage $O"}},
	{"resume_schedule", "POST schedules/$O/s/resume", "", []string{"manage $O", "publish $O"}},
	{"run_schedule", "POST schedules/$O/s/run", "", []string{"manage $O", "publish $O"}},
	{"list_histories", "GET histories", "", nil},
	{"keep_history", "PUT histories/$Q", `{"for_ms":7200000}`, []string{"manage $Q", "consume $Q", "manage $Q.history"}},
	{"show_history", "GET histories/$Q", "", []string{"any $Q.history"}},
	{"delete_history", "DELETE histories/$Q", "", []string{"manage $Q.history"}},
	{"start_replay", "POST histories/$Q/replay?to=$O&all=true", "", []string{"consume $Q.history", "publish $O"}},
	{"show_replay", "GET queues/$N/replay", "", []string{"any $N"}},
	{"cancel_replay", "DELETE queues/$N/replay", "", []string{"manage $N"}},
	{"export_definitions", "GET definitions", "", nil},
	{"apply_definitions", "POST definitions", "queues: [{name: $N}]", []string{"manage $N"}},
	{"apply_definitions", "POST definitions", "queues: [{name: $N, dead-letter-to: $O}]", []string{"manage $N", "consume $N", "publish $O"}},
	{"apply_definitions", "POST definitions", "histories: [{source: $O, for: 1h, max-bytes: 1MiB, max-memory: 1MiB}]", []string{"manage $O", "consume $O", "manage $O.history"}},
	{"trace", "GET trace?id=job", "", []string{"look $O", "consume $O"}},
	{"browse", "GET queues/$O/messages?sender_id=job", "", []string{"look $O", "consume $O"}},
	{"whoami", "GET whoami", "", nil},
	{"openapi", "GET openapi.json", "", nil},
}

var fourRights = []string{"publish", "consume", "manage", "look"}

// Each route has a row here, and one in the manual that names the same rights.
func TestEveryRouteHasItsRights(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/http-api.md")
	require.NoError(t, err)
	stated := map[string]string{}
	for _, row := range regexp.MustCompile("(?m)^\\| `([A-Z]+ /[^`]+)` \\|.*\\| ([^|]+) \\|$").FindAllStringSubmatch(string(page), -1) {
		stated[row[1]] = row[2]
	}
	require.ElementsMatch(t, slices.Collect(maps.Values(httpapi.Routes())), slices.Collect(maps.Keys(stated)))
	for name, route := range httpapi.Routes() {
		var needs []string
		require.True(t, slices.ContainsFunc(rightsTable, func(r rightsRow) bool { return r.route == name }), "%s has no row", name)
		for _, r := range rightsTable {
			if r.route == name {
				needs = append(needs, r.needs...)
			}
		}
		for _, right := range append(fourRights, "any") {
			assert.Equal(t, strings.Contains(fmt.Sprint(needs), right), strings.Contains(stated[route], right), "%s: %s", route, right)
		}
	}
}

func TestRedriveWarnsOfATargetThatTheUserCannotSee(t *testing.T) {
	t.Parallel()
	s := newScene(caller{T: t, node: doortest.StartSecure(t)}, "r")
	rights := []string{"look $Q", "manage $Q", "consume $Q", "publish $Q", "publish $O"}
	s.sendAs(rightsRow{request: "PATCH queues/$Q", body: `{"dead_letter_target":"$O"}`}, rights).has("done", "updated")
	require.Contains(t, s.sendAs(rightsRow{request: "POST queues/$Q/redrive"}, rights).str("warning"), "the right look")
}

func TestRedriveWarnsOfLettersThatWaitForRoom(t *testing.T) {
	t.Parallel()
	c := caller{T: t, node: doortest.Start(t)}
	_, err := c.node.Conn.CreateQueueIfMissing(t.Context(), "q", client.QueueSettings{DLQMessages: 1})
	require.NoError(t, err)
	_, err = c.node.Conn.CreateQueueIfMissing(t.Context(), "other", client.QueueSettings{})
	require.NoError(t, err)
	for range 2 {
		_, err = c.node.Conn.Publish(t.Context(), "q", client.Message{})
		require.NoError(t, err)
		for d, err := range c.node.Conn.Messages(t.Context(), "q") {
			require.NoError(t, err)
			require.NoError(t, d.Reject(t.Context(), "bad"))
			break
		}
	}
	require.Contains(t, c.send("POST queues/q/redrive?to=other", nil).str("warning"), "1 dead letter waited in q for room")
}

func TestARouteWorksWithExactlyItsRights(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	for i, row := range rightsTable {
		t.Run(row.route, func(t *testing.T) {
			s := newScene(caller{T: t, node: node}, fmt.Sprint("r", i))
			if strings.HasSuffix(row.route, "_history") || strings.HasSuffix(row.route, "_replay") {
				s.addHistory()
			}
			a := s.send(s.names.Replace(row.request), nil).has("error.code", "denied")
			require.Equal(t, 401, a.StatusCode)
			require.Equal(t, row.route, httpapi.RouteOf(a.Request))
			for _, lacking := range row.needs {
				a := s.sendAs(row, allRightsBut(lacking))
				if row.route == "settle" {
					a.has("results.0.error.code", "denied")
				} else if row.route == "trace" { // it leaves out what the user may not see
					a.has("id", "job", "events.0", nil)
				} else {
					require.Equal(t, 403, a.StatusCode, "without %s: %s", lacking, a.text)
				}
			}
			s.checkUnchanged()
			for _, rights := range alternatives(row.needs) {
				a := s.sendAs(row, rights)
				require.Less(t, a.StatusCode, 300, "with %s: %s", rights, a.text)
				a.has("results.0.error", nil, "failed.0", nil)
			}
		})
	}
}

// allRightsBut returns every right on the names of a scene, except one.
func allRightsBut(lacking string) (all []string) {
	for _, name := range []string{"$Q", "$O", "$T", "$N", "$Q.history", "$O.history"} {
		for _, right := range fourRights {
			if lacking != right+" "+name && lacking != "any "+name {
				all = append(all, right+" "+name)
			}
		}
	}
	return all
}

// alternatives returns the sets of rights of which each must be enough.
func alternatives(needs []string) (all [][]string) {
	name, ok := strings.CutPrefix(strings.Join(needs, ","), "any ")
	if !ok {
		return [][]string{needs}
	}
	for _, right := range fourRights {
		all = append(all, []string{right + " " + name})
	}
	return all
}

// scene has the queues, the topic and the users of one row.
type scene struct {
	caller
	prefix string
	names  *strings.Replacer
	users  int
	before string
}

func newScene(c caller, prefix string) *scene {
	ctx, conn, queue := c.Context(), c.node.Conn, prefix+".q"
	require.NoError(c, conn.CreateQueue(ctx, queue, client.QueueSettings{Dedup: client.MaxDedup, DedupCapacity: 10}))
	_, err := conn.CreateQueueWithOptions(ctx, prefix+".o", client.QueueSettings{}, client.QueueOptions{Unique: true})
	require.NoError(c, err)
	job, err := conn.Publish(ctx, prefix+".o", client.Message{DedupID: "job", Delay: time.Hour})
	require.NoError(c, err)
	require.NoError(c, conn.CreateTopic(ctx, prefix+".t", client.TopicSettings{Dedup: client.MaxDedup, DedupCapacity: 10}))
	_, err = conn.CreateExchange(ctx, prefix+".t", client.Exchange{})
	require.NoError(c, err)
	require.NoError(c, conn.Bind(ctx, client.Binding{Source: prefix + ".t", Destination: prefix + ".o"}))
	require.NoError(c, conn.Bind(ctx, client.Binding{Source: prefix + ".t", Destination: prefix + ".t", ToExchange: true}))
	_, err = conn.Schedules().Create(ctx, client.Schedule{Target: prefix + ".o", Name: "s", Every: 1000 * time.Hour})
	require.NoError(c, err)
	_, err = conn.PublishBatch(ctx, queue, make([]client.Message, 3))
	require.NoError(c, err)
	taken, err := conn.Take(ctx, queue, client.TakeOptions{Max: 2, Lease: client.MaxLease})
	require.NoError(c, err)
	errs, err := conn.Settle(ctx, taken[0].Handle.Reject("dead"))
	require.NoError(c, err)
	require.NoError(c, errs[0])
	s := &scene{caller: c, prefix: prefix}
	s.names = strings.NewReplacer("$Q", queue, "$O", prefix+".o", "$T", prefix+".t", "$N", prefix+".n", "$I", job.ID.String(), "$H", string(taken[1].Handle))
	s.before = s.state()
	return s
}

// addHistory gives $Q a history with a message, whose replay waits at the full queue $N.
func (s *scene) addHistory() {
	ctx, conn, source, full := s.Context(), s.node.Conn, s.prefix+".q", s.prefix+".n"
	require.NoError(s, conn.Keep(ctx, source, client.HistorySettings{For: time.Hour, MaxBytes: 1 << 16, MaxMemory: 1 << 16}))
	require.NoError(s, conn.CreateQueue(ctx, full, client.QueueSettings{MaxMessages: 1}))
	for _, queue := range []string{source, full} {
		_, err := conn.Publish(ctx, queue, client.Message{})
		require.NoError(s, err)
	}
	_, err := conn.StartReplay(ctx, source, client.ReplayOptions{To: full, All: true})
	require.NoError(s, err)
	s.before = s.state()
}

func (s *scene) state() string {
	var b strings.Builder
	for h, err := range s.node.Conn.Histories(s.Context(), s.prefix+".") {
		require.NoError(s, err)
		fmt.Fprintln(&b, h.Name, h.Settings, h.Messages, h.Owner)
	}
	for q, err := range s.node.Conn.Queues(s.Context(), s.prefix+".") {
		require.NoError(s, err)
		fmt.Fprintln(&b, q.Name, q.Settings, q.Paused, q.Ready, q.Scheduled, q.Leased, q.Published, q.DeadLetterTarget)
	}
	for t, err := range s.node.Conn.Topics(s.Context(), s.prefix+".") {
		require.NoError(s, err)
		fmt.Fprintln(&b, t)
	}
	for e, err := range s.node.Conn.Exchanges(s.Context(), s.prefix+".") {
		require.NoError(s, err)
		fmt.Fprintln(&b, e)
	}
	for x, err := range s.node.Conn.Schedules().List(s.Context(), client.ScheduleFilter{Target: s.prefix + ".o"}) {
		require.NoError(s, err)
		fmt.Fprintln(&b, x.Name, x.Cron, x.Paused, x.Owner, x.Sent)
	}
	return b.String()
}

func (s *scene) checkUnchanged() {
	require.Equal(s, s.before, s.state(), "a denied request has changed something")
}

// sendAs sends the request of a row as a new user.
func (s *scene) sendAs(row rightsRow, rights []string) answer {
	s.users++
	u := &access.User{Name: fmt.Sprint(s.prefix, "-", s.users)}
	lists := map[string]*[]string{"publish": &u.Publish, "consume": &u.Consume, "manage": &u.Manage, "look": &u.Look}
	for _, text := range rights {
		right, name, _ := strings.Cut(s.names.Replace(text), " ")
		*lists[right] = append(*lists[right], name)
	}
	return s.with("Authorization", "Bearer "+s.node.AddUser(u)).send(s.names.Replace(row.request), strings.NewReader(s.names.Replace(row.body)))
}
