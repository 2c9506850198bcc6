package broker

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// rightsRow is a request with the rights that it needs.
type rightsRow struct {
	op    transport.Op
	needs string // "verb:pattern" or "admin", with spaces between them
	body  func(*rightsScene) payload
}

// rightsScene has the queue q with a ready message and a dead letter, the queue g with a parked
// group, the empty queue to, and the topic t. The user holds a request to itself in the queue own.
type rightsScene struct {
	*secured
	user                *testClient
	ready, dead, leased transport.Delivery
}

func newRightsScene(t *testing.T, u access.User) *rightsScene {
	u.Publish, u.Consume = append(u.Publish, "own"), append(u.Consume, "own")
	s := &rightsScene{secured: newSecured(t, u)}
	root := s.root
	for _, name := range []string{"q", "g", "to", "own"} {
		root.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: root.header(), Queue: name,
			Settings: api.QueueSettings{Breaker: true, Fair: true, GroupFailure: api.GroupPark}})
	}
	root.ok(transport.OpTopicCreate, transport.TopicCreate{OpHeader: root.header(), Topic: "t"})
	root.wantCode(root.publish("q", "dead", "ready"), api.CodeOK)
	root.consume("q", 1)
	s.dead, s.ready = root.delivery(), root.delivery()
	root.ok(transport.OpPublish, transport.Publish{OpHeader: root.header(), Queue: "g", Count: 1, Records: appendRecord(nil, &record.Message{GroupKey: "k"})})
	root.consume("g", 2)
	root.wantCode(root.settle(api.ActionReject, s.dead, root.delivery()), api.CodeOK)
	root.ok(transport.OpCancel, transport.Cancel{OpHeader: root.header(), Consumer: 1, Return: true})
	root.consume("to", 3)
	s.user = s.attach(s.b, u.Name, 2)
	s.user.consume("own", 1)
	s.user.ok(transport.OpRequest, transport.Request{OpHeader: s.h(), Queue: "own", Records: replyingTo("")})
	s.leased = s.user.delivery()
	return s
}

func (s *rightsScene) h() transport.OpHeader { return s.user.header() }

func replyingTo(queue string) []byte {
	return appendRecord(nil, &record.Message{ReplyTo: queue, DeadlineMillis: uint64(time.Now().Add(time.Hour).UnixMilli())})
}

func amendRow(needs string, m transport.Amend) rightsRow {
	return rightsRow{transport.OpAmend, needs, func(s *rightsScene) payload {
		d := s.ready
		if m.Queue == "q.dlq" {
			d = s.dead
		}
		m.OpHeader, m.Items = s.h(), []api.AmendItem{{Place: d.Place, Index: d.Index, Position: d.Position}}
		return m
	}}
}

func optionsRow(needs string, c api.OptionsChange) rightsRow {
	return rightsRow{transport.OpQueueOptions, needs, func(s *rightsScene) payload {
		return transport.QueueOptions{OpHeader: s.h(), Queue: "q", Change: c}
	}}
}

func fixedRow(op transport.Op, needs string, m payload) rightsRow {
	return rightsRow{op, needs, func(*rightsScene) payload { return m }}
}

func queryRow(needs, kind, name string, body ...byte) rightsRow {
	return fixedRow(transport.OpQuery, needs, transport.Query{Kind: kind, Name: name, Body: body})
}

func rightsRows(t *testing.T) []rightsRow {
	type scene = *rightsScene
	edited, err := record.Append(nil, &record.Message{ReplyTo: "r"})
	require.NoError(t, err)
	rows := []rightsRow{
		fixedRow(transport.OpPing, "", nil),
		fixedRow(transport.OpOpen, "", transport.Open{Session: sessionID(9)}),
		fixedRow(transport.OpAttach, "", transport.Attach{Handle: 1, Session: sessionID(2), Epoch: 2}),
		fixedRow(transport.OpEnd, "", transport.End{Handle: 1}),
		fixedRow(transport.OpAwait, "", transport.Await{Handle: 1, Number: 2}),
		fixedRow(transport.OpCredit, "", transport.Credit{Handle: 1, Consumer: 1}),
		{transport.OpSettle, "", func(s scene) payload {
			return transport.Settle{OpHeader: s.h(), Items: settlesOf(api.ActionAck, s.leased)}
		}},
		{transport.OpCancel, "", func(s scene) payload { return transport.Cancel{OpHeader: s.h(), Consumer: 1} }},
		{transport.OpSetCredit, "", func(s scene) payload { return transport.SetCredit{OpHeader: s.h(), Consumer: 1} }},
		{transport.OpReply, "", func(s scene) payload {
			return transport.Reply{OpHeader: s.h(), Incarnation: s.leased.Incarnation, Place: s.leased.Place, Token: s.leased.Token, Records: appendRecord(nil, &record.Message{})}
		}},
		{transport.OpPublish, "publish:q", func(s scene) payload { return publishOf(s.h(), "q", "m") }},
		{transport.OpPublish, "publish:t", func(s scene) payload { return publishOf(s.h(), "t", "m") }},
		{transport.OpPublish, "publish:q publish:r", func(s scene) payload {
			return transport.Publish{OpHeader: s.h(), Queue: "q", Count: 3, Records: slices.Concat(replyingTo(""), replyingTo("r"), replyingTo(""))}
		}},
		{transport.OpRequest, "publish:to publish:r", func(s scene) payload {
			return transport.Request{OpHeader: s.h(), Queue: "to", Records: replyingTo("r")}
		}},
		{transport.OpCommit, "publish:q publish:to publish:r", func(s scene) payload {
			return transport.Commit{OpHeader: s.h(), Settles: settlesOf(api.ActionAck, s.leased), Publishes: []transport.CommitPublish{
				{Queue: "q", Count: 1, Records: replyingTo("")}, {Queue: "to", Count: 1, Records: replyingTo("r")}}}
		}},
		{transport.OpConsume, "consume:q", func(s scene) payload { return transport.Consume{OpHeader: s.h(), Queue: "q", Consumer: 2} }},
		{transport.OpTake, "consume:q", func(s scene) payload { return transport.Take{OpHeader: s.h(), Queue: "q", Consumer: 2} }},
		{transport.OpRoute, "publish:q publish:to publish:r", func(s scene) payload {
			return transport.Route{OpHeader: s.h(), Count: 2, Records: slices.Concat(routedTo("", "", "q", ""), routedTo("r", "", "q", "to"))}
		}},
		{transport.OpCommit, "publish:q publish:to", func(s scene) payload {
			return transport.Commit{OpHeader: s.h(), Publishes: []transport.CommitPublish{{Count: 1, Records: routedTo("", "", "q", "to")}}}
		}},
		{transport.OpQueueCreate, "manage:r", func(s scene) payload { return transport.QueueCreate{OpHeader: s.h(), Queue: "r"} }},
		{transport.OpQueueCreate, "manage:r consume:r publish:to", func(s scene) payload {
			return transport.QueueCreate{OpHeader: s.h(), Queue: "r", Options: &api.QueueOptions{DeadLetterTarget: "to"}}
		}},
		optionsRow("manage:q", api.OptionsChange{Set: api.QueueOptions{Labels: []api.Label{{Name: "n"}}}, RemoveTarget: true}),
		optionsRow("manage:q consume:q publish:to", api.OptionsChange{Set: api.QueueOptions{DeadLetterTarget: "to"}}),
		optionsRow("manage:q consume:q publish:to", api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{DeadLetterRoute: api.DeadLetterRoute{Set: true, Exchange: "to"}}}}),
		{transport.OpQueueChange, "manage:q consume:q publish:to", func(s scene) payload {
			return transport.QueueChange{OpHeader: s.h(), Queue: "q", Change: api.QueueChange{Options: api.OptionsChange{Set: api.QueueOptions{DeadLetterTarget: "to"}}}}
		}},
		{transport.OpQueueTouch, "any:q", func(s scene) payload {
			return transport.QueueTouch{OpHeader: s.h(), Queue: "q"}
		}},
		{transport.OpQueueDelete, "admin", func(s scene) payload {
			return transport.QueueDelete{OpHeader: s.h(), Queue: "q", Force: true}
		}},
		queryRow("any:q", transport.QueryLabels, "q"),
		{transport.OpQueueUpdate, "manage:q", func(s scene) payload {
			return transport.QueueUpdate{OpHeader: s.h(), Queue: "q", Settings: api.QueueSettings{Fair: true}}
		}},
		{transport.OpQueueDelete, "manage:q", func(s scene) payload { return transport.QueueDelete{OpHeader: s.h(), Queue: "q"} }},
		{transport.OpQueuePurge, "manage:q", func(s scene) payload { return transport.QueuePurge{OpHeader: s.h(), Queue: "q"} }},
		{transport.OpQueuePause, "manage:q", func(s scene) payload { return transport.QueuePause{OpHeader: s.h(), Queue: "q", Paused: true} }},
		{transport.OpQueueBreaker, "manage:q", func(s scene) payload {
			return transport.QueueBreaker{OpHeader: s.h(), Queue: "q", Action: api.BreakerOpen}
		}},
		{transport.OpGroupResume, "manage:g", func(s scene) payload { return transport.GroupResume{OpHeader: s.h(), Queue: "g", GroupKey: "k"} }},
		{transport.OpTenantWeight, "manage:q", func(s scene) payload {
			return transport.TenantWeight{OpHeader: s.h(), Queue: "q", Tenant: "x", Weight: 2}
		}},
		{transport.OpTopicCreate, "manage:r", func(s scene) payload { return transport.TopicCreate{OpHeader: s.h(), Topic: "r"} }},
		{transport.OpTopicDelete, "manage:t", func(s scene) payload { return transport.TopicDelete{OpHeader: s.h(), Topic: "t", IfUnused: true} }},
		{transport.OpTopicDelete, "manage:>", func(s scene) payload { return transport.TopicDelete{OpHeader: s.h(), Topic: "t"} }},
		{transport.OpSubscribe, "consume:t manage:r", func(s scene) payload {
			return transport.Subscribe{OpHeader: s.h(), Topic: "t", Queue: "r", Filter: ">"}
		}},
		{transport.OpSubscribe, "consume:t manage:r manage:t", func(s scene) payload {
			return transport.Subscribe{OpHeader: s.h(), Topic: "t", Queue: "r", Filter: ">", Required: true}
		}},
		amendRow("manage:q", transport.Amend{Queue: "q", Action: api.AmendDelete}),
		amendRow("manage:q", transport.Amend{Queue: "q", Action: api.AmendRequeue}),
		amendRow("manage:q", transport.Amend{Queue: "q", Action: api.AmendSchedule}),
		amendRow("manage:q consume:q publish:to", transport.Amend{Queue: "q", Action: api.AmendMove, To: "to"}),
		amendRow("manage:q consume:q publish:q", transport.Amend{Queue: "q.dlq", Action: api.AmendMove}),
		amendRow("manage:q consume:q publish:q publish:r", transport.Amend{Queue: "q", Action: api.AmendEdit, Record: edited}),

		fixedRow(transport.OpWatch, "consume:q", transport.Watch{Queue: "q", Want: 1}),

		queryRow("", "cluster", ""), queryRow("", "nodes", ""), queryRow("", "queues", ""), queryRow("", "topics", ""),
		queryRow("", "consumers", ""), queryRow("", "connections", ""), queryRow("", "shards", ""), queryRow("", "identity", ""),
		queryRow("any:q", "queue", "q"), queryRow("any:q", "tenants", "q"),
		queryRow("any:t", "topic", "t"), queryRow("any:t", "subscriptions", "t"),
		queryRow("look:q", "explain", "q"), queryRow("look:q", "consumers", "q"), queryRow("look:>", "connections", "root"),
		queryRow("look:q", "browse", "to", transport.BrowseQuery{Queue: "q"}.AppendTo(nil)...), // the body names the queue
		queryRow("look:q consume:q", "browse", "", transport.BrowseQuery{Queue: "q", Bodies: true}.AppendTo(nil)...),
		queryRow("look:q consume:q", "browse", "", transport.BrowseQuery{Queue: "q", HeaderKey: "k"}.AppendTo(nil)...),
		queryRow("look:some", "trace", "", transport.TraceQuery{Index: 1}.AppendTo(nil)...),
		queryRow("look:some", "timeline", "", transport.Marshal(&transport.TimelineQuery{SenderID: "order-17"})...),
		queryRow("admin", "access", ""), queryRow("", "extras", ""), queryRow("look:>", "hidden-totals", ""), queryRow("look:>", "uses", ""),
		fixedRow(transport.OpControl, "", transport.Control{Kind: transport.ControlAWSKeys}),

		{transport.OpControl, "admin", func(s scene) payload { return s.change() }},
		{transport.OpControl, "admin", func(s scene) payload {
			return setCertificates("root", false)
		}},
		{transport.OpControl, "admin", func(s scene) payload {
			return s.passwords(t)
		}},
		{transport.OpControl, "admin", func(s scene) payload {
			return transport.Control{Kind: transport.ControlSetUsers, Body: s.passwords(t).Body}
		}},
		{transport.OpControl, "admin", func(s scene) payload {
			return transport.Control{Kind: transport.ControlSetUsersKeepRoutes, Body: s.passwords(t).Body}
		}},
		{transport.OpControl, "admin", func(s scene) payload {
			var list transport.ConnectionList
			s.root.ask(transport.Query{Kind: transport.QueryConnections, Name: "root"}, &list)
			return transport.Control{Kind: "close-connection", Node: "a", Body: transport.ConnectionClose{Number: list.Connections[0].Number}.AppendTo(nil)}
		}},
	}
	rows = append(rows, exchangeRightsRows()...)
	rows = append(rows, historyRightsRows()...)
	rows = append(rows, scheduleRightsRows()...)
	rows = append(rows, queryRow("", transport.QueryDrops, ""), queryRow("any:q", transport.QueryDrops, "q"), queryRow("", transport.QuerySummaries, ""))
	for _, kind := range []string{"transfer-leader", "remove", "find-server", "backup", "restore",
		"create-shard", "delete-shard", "assign", "unassign", "set-replicas", "recover-shard", "rebalance", "drain", "even-leaders"} {
		rows = append(rows, fixedRow(transport.OpControl, "admin", transport.Control{Kind: kind}))
	}
	place := transport.Control{Kind: "place-name", Body: transport.Marshal(&transport.NamePlacement{Name: "r", Durability: api.DurabilityMemory})}
	return append(rows, fixedRow(transport.OpControl, "manage:r", place))
}

// userWith returns the user u with rights in the form of rightsRow.needs.
func userWith(rights ...string) access.User {
	u := access.User{Name: "u", Admin: slices.Contains(rights, "admin")}
	lists := map[string]*[]string{"publish": &u.Publish, "consume": &u.Consume, "manage": &u.Manage, "look": &u.Look, "any": &u.Publish}
	for _, right := range rights {
		if verb, pattern, ok := strings.Cut(right, ":"); ok {
			*lists[verb] = append(*lists[verb], pattern)
		}
	}
	return u
}

// userWithout returns a user with every right on the names of the scene, except one.
func userWithout(right string) access.User {
	var rights []string
	for _, verb := range []string{"publish:", "consume:", "manage:", "look:"} {
		for _, name := range []string{"q", "g", "to", "t", "r", "q.history"} {
			if right == "admin" {
				name = access.All
			}
			if right != verb+name && right != "any:"+name && right != verb+"some" {
				rights = append(rights, verb+name)
			}
		}
	}
	return userWith(rights...)
}

func TestEveryRequestNeedsExactlyItsRights(t *testing.T) {
	covered := map[string]bool{}
	for _, row := range rightsRows(t) {
		t.Run(row.op.String()+" "+row.needs, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for right := range strings.FieldsSeq(row.needs) {
					s := newRightsScene(t, userWithout(right))
					body := row.body(s)
					before := s.hash()
					require.Equal(t, api.CodeDenied, s.user.outcome(row.op, body), "without %s", right)
					require.Equal(t, before, s.hash(), "the hash includes the index of the log")
					require.Empty(t, s.admin.controls)
					require.Len(t, s.audited("user=u", "outcome=denied"), 1)
				}
				s := newRightsScene(t, userWith(strings.Fields(row.needs)...))
				body := row.body(s)
				s.user.ok(row.op, body)
				if strings.Contains(row.needs, "manage") {
					require.Len(t, s.audited("user=u", "outcome=ok"), 1)
				}
				covered[fmt.Sprint("Op", int(row.op))] = true
				switch m := body.(type) {
				case transport.Query:
					covered["Query"+m.Kind] = true
				case transport.Control:
					covered["Control"+m.Kind] = true
				case transport.Amend:
					covered[fmt.Sprint("Amend", int(m.Action))] = true
				}
			})
		})
	}
	for _, op := range []transport.Op{transport.OpHello, transport.OpHelloOK, transport.OpPong, transport.OpReattach, transport.OpEvents,
		transport.OpError, transport.OpGoAway, transport.OpQueryReply, transport.OpLayout, transport.OpPeerHello, transport.OpPeerClock,
		transport.OpPeerSubmit, transport.OpPeerEvents, transport.OpPeerRequest, transport.OpPeerReply, transport.OpPeerWatch, transport.OpPeerWatchReply} {
		covered[fmt.Sprint("Op", int(op))] = true // no requests of a user
	}
	require.Equal(t, declaredRequests(t), covered, "each request needs a row")
}

// declaredRequests returns the ops, queries, controls and actions that the source code declares.
func declaredRequests(t *testing.T) map[string]bool {
	constant := regexp.MustCompile(`(?m)^(?:\t|const )(?:(Query|Control)\w+ += "([\w-]+)"|\w+ +(Op|Amend)(?:Action)? += (\d+))`)
	all := map[string]bool{}
	for _, dir := range []string{".", "../transport", "../transport/api", "../cluster"} {
		files, err := filepath.Glob(dir + "/*.go")
		require.NoError(t, err)
		for _, file := range files {
			source, err := os.ReadFile(file)
			require.NoError(t, err)
			for _, m := range constant.FindAllStringSubmatch(string(source), -1) {
				all[strings.Join(m[1:], "")] = true
			}
		}
	}
	return all
}
