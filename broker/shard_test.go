package broker

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

func TestNodeWithoutReplicasServesEveryShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		_, ok := s.dial("c", "", true)
		require.EqualValues(t, 1, ok.Layout)
		require.Equal(t, []transport.GroupInfo{
			{Group: 0, Leader: "a", LeaderAddr: "a:7700", Term: 1}, {Group: 1, Leader: "b", LeaderAddr: "b:7700", Term: 1}, {Group: 2, Leader: "b", LeaderAddr: "b:7700", Term: 1},
		}, ok.Groups)
		for group, queue := range []string{"q", "billing.q", "web.q"} {
			c := s.session("c", "", uint32(group), 1)
			c.create(queue)
			require.True(t, c.wantCode(c.publish(queue, "m"), api.CodeOK).Chains)
			c.consume(queue, 1)
			require.EqualValues(t, group, c.delivery().Group)
			require.NotZero(t, s.nodes["c"].shards.get(uint32(group)).handles()[0].Connection())
		}
		require.Equal(t, api.CodeNoLeader, (<-s.nodes["c"].Propose(billing, &command.Checkpoint{})).Code)
	})
}

func TestClientsStayWhileAReplicaMoves(t *testing.T) {
	for group, queue := range []string{"q", "billing.q"} {
		synctest.Test(t, func(t *testing.T) {
			s, group := newSharded(t), uint32(group)
			from := s.leaderOf(group).Leader
			c := s.session(from, "", group, 1)
			c.create(queue)
			c.consume(queue, 1)

			s.nodes["c"].OpenGroup(otherGroup{s.groups[group], group})
			s.lead(group, "c")
			s.nodes[from].RemoveGroup(group)
			for c.reattach().Group.Leader != "c" {
			}
			c.ok(transport.OpAttach, transport.Attach{Group: group, Handle: 1, Session: sessionID(1), Epoch: 1})
			c.wantCode(c.publish(queue, "after"), api.CodeOK)
			require.Equal(t, "after", bodyOf(t, c.delivery()))
		})
	}
}

func TestEmptyReplicaUsesTheHintAndIsNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		c := s.session("c", "", billing, 1)
		s.nodes["c"].OpenGroup(otherGroup{newFakeGroup(t), billing})
		s.nodes["c"].LeaderChanged(billing, transport.GroupInfo{}, false)
		c.create("billing.q")
		reply := c.ask(transport.Query{Kind: transport.QueryQueue, Name: "billing.q", Stale: true}, new(transport.QueueReply))
		require.True(t, reply.Stale)
		require.Equal(t, billing, reply.Group)
	})
}

func deleteWeb(l *layout.Layout) {
	l.Shards = l.Shards[:2]
	l.Assign([]route.Assignment{{Pattern: "web.>"}})
}

func TestDeletedAndUnknownShardsAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		inWeb, inBilling := s.session("c", "", web, 1), s.session("c", "", billing, 1)
		s.edit(deleteWeb)
		inWeb.wantError(api.CodeNoLeader)
		require.Nil(t, s.nodes["c"].shards.get(web))

		var announced transport.LayoutChanged
		require.NoError(t, transport.Unmarshal(inBilling.nextOp(transport.OpLayout).Payload, &announced))
		require.EqualValues(t, 2, announced.Revision)
		inBilling.create("billing.q")
		for _, node := range []string{"b", "c"} {
			c, ok := s.dial(node, "", true)
			require.Len(t, ok.Groups, 2)
			require.Equal(t, api.CodeNotFound, c.outcome(transport.OpOpen, transport.Open{Group: web, Session: sessionID(2)}))
			require.Equal(t, api.CodeNoLeader, c.outcome(transport.OpOpen, transport.Open{Group: 3, Session: sessionID(2)}))
		}
		s.nodes["b"].RemoveGroup(web)
		require.Nil(t, s.nodes["b"].shards.get(web))
	})
}

func TestCommandsForAShardThatTheReceiverLacksAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		c := s.session("c", "", web, 1)
		s.editInMain(deleteWeb)
		require.NoError(t, s.nodes["b"].Compare(t.Context(), "a"))
		s.nodes["b"].RemoveGroup(web)
		c.wantCode(c.publish("web.q", "m"), api.CodeNoLeader)
	})
}

// The second frame was sent before the refusal of the first one arrived, and must not overtake it.
func TestRefusalOfAnUnknownShardOutlastsItsOpening(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.pa.record()
		forward := func(number uint64) {
			s := transport.PeerSubmit{Group: 7, First: number, Count: 1, Commands: command.Append(nil, &command.Open{Session: sessionID(1)})}
			p.a.PeerFrame("b", transport.Frame{Op: transport.OpPeerSubmit, Payload: s.AppendTo(nil)})
			synctest.Wait()
		}
		forward(0)
		p.a.OpenGroup(otherGroup{newLeading(t, "a"), 7})
		p.a.LeaderChanged(7, transport.GroupInfo{Leader: "a", Term: 1}, true)
		forward(1)
		forward(1 << generationShift)
		var codes []api.Code
		for _, e := range recorded[transport.PeerEvents](p.pa, transport.OpPeerEvents) {
			codes = append(codes, e.Results[0].Result.Code)
		}
		require.Equal(t, []api.Code{api.CodeNotLeader, api.CodeNotLeader, api.CodeOK}, codes)
	})
}

// fill creates queues and topics that alternate between the shards, each queue with two consumers.
func fill(s *sharded, user string) (queues []string) {
	for group, names := range [][]string{{"a", "c", "x"}, {"billing.a", "billing.b"}, {"web.a"}} {
		c := s.session("c", user, uint32(group), 1)
		for i, name := range names {
			c.create(name)
			c.ok(transport.OpTopicCreate, transport.TopicCreate{OpHeader: c.header(), Topic: name + "-topic"})
			c.consume(name, uint32(2*i+1))
			c.consume(name, uint32(2*i+2))
			queues = append(queues, name, name+".dlq")
		}
	}
	slices.Sort(queues)
	return queues
}

func (c *testClient) queueNames(q transport.Query) (names, missing []string) {
	for q.Kind = transport.QueryQueues; ; q.After = names[len(names)-1] {
		var list transport.QueueList
		missing = c.ask(q, &list).Missing
		require.LessOrEqual(c.t, len(list.Queues), page(q.Limit))
		for _, i := range list.Queues {
			names = append(names, i.Name)
		}
		if !list.More {
			return names, missing
		}
	}
}

func (c *testClient) consumerQueues(limit uint32) (queues []string) {
	for q := (transport.Query{Kind: transport.QueryConsumers, Limit: limit}); ; {
		var list transport.ConsumerList
		c.ask(q, &list)
		require.Empty(c.t, list.Faults)
		for _, i := range list.Consumers {
			require.NotZero(c.t, i.Connection)
			queues, q.After = append(queues, i.Queue), consumerKey{i.Group, i.ID}.String()
		}
		if !list.More {
			return queues
		}
	}
}

func TestListsAreMergedAtEveryPageSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("look:web.>", "look:c"))
		queues := fill(s, "root")
		for _, node := range []string{"a", "b", "c"} {
			root, _ := s.dial(node, "root", true)
			user, _ := s.dial(node, "u", true)
			for limit := range uint32(14) {
				names, _ := root.queueNames(transport.Query{Limit: limit, Stale: limit%2 == 0})
				require.Equal(t, queues, names)
				names, _ = user.queueNames(transport.Query{Limit: limit})
				require.Equal(t, []string{"c", "c.dlq", "web.a", "web.a.dlq"}, names)
				require.Equal(t, strings.Fields("a a c c x x billing.a billing.a billing.b billing.b web.a web.a"), root.consumerQueues(limit))
				require.Equal(t, strings.Fields("c c web.a web.a"), user.consumerQueues(limit))
			}
			var topics transport.TopicList
			root.ask(transport.Query{Kind: transport.QueryTopics, After: "a-topic", Limit: 3}, &topics)
			require.True(t, topics.More)
			require.Equal(t, []string{"billing.a-topic", "billing.b-topic", "c-topic"}, []string{topics.Topics[0].Name, topics.Topics[1].Name, topics.Topics[2].Name})
		}
	})
}

func TestListNamesTheShardThatItLacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		queues := fill(s, "")
		c, _ := s.dial("c", "", true)
		s.lead(web, "")
		began := time.Now()
		e := c.refusal(transport.OpQuery, transport.Query{Kind: transport.QueryQueues})
		require.Equal(t, api.CodeNoLeader, e.Code)
		require.Contains(t, e.Message, "the list lacks shard web")
		require.Zero(t, time.Since(began))

		names, missing := c.queueNames(transport.Query{Partial: true, Limit: 3})
		require.Equal(t, queues[:8], names[:8])
		require.Len(t, names, len(queues)-2)
		require.Equal(t, []string{"web"}, missing)
		names, missing = c.queueNames(transport.Query{Stale: true})
		require.Equal(t, queues, names)
		require.Empty(t, missing)

		s.mu.Lock()
		s.frozen["b"] = true
		s.mu.Unlock()
		require.Contains(t, c.refusal(transport.OpQuery, transport.Query{Kind: transport.QueryTopics}).Message, "shards billing, web: the leader b")
		require.Equal(t, rulesWait, time.Since(began))
	})
}

func TestQueryFollowsALayoutThatOnlyTheLeaderKnows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		s.editInMain(func(l *layout.Layout) { l.Assign([]route.Assignment{{Pattern: "tax", Groups: []uint32{billing}}}) })
		s.copyToShards()
		s.session("b", "", billing, 1).create("tax")
		c, _ := s.dial("c", "", true)
		require.Equal(t, billing, c.ask(transport.Query{Kind: transport.QueryQueue, Name: "tax"}, new(transport.QueueReply)).Group)
	})
}

func TestExplainNamesTheShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		c := s.session("c", "", web, 1)
		c.create("web.q")
		first := func() (string, int) {
			var x transport.ExplainReply
			c.ask(transport.Query{Kind: transport.QueryExplain, Name: "web.q"}, &x)
			return x.Reasons[0].Text, len(x.Reasons)
		}
		_, usual := first()
		s.lead(web, "")
		text, n := first()
		require.Equal(t, "node c reaches no leader of shard web", text)
		require.Equal(t, usual+1, n, "the reasons of a replica follow")

		s.nodes["b"].RemoveGroup(web)
		s.edit(func(l *layout.Layout) { l.Shard(web).Recovery = l.Revision })
		text, n = first()
		require.Equal(t, "shard web has lost its majority, and is recovering", text)
		require.Equal(t, 1, n)
		s.edit(func(l *layout.Layout) {
			l.Shard(web).Recovery, l.Shard(web).Generation, l.Shard(web).Founder = 0, l.Revision, "b/1"
		})
		text, _ = first()
		require.Equal(t, "shard web is starting", text)
	})
}

func TestConnectionWithoutALocalReplicaIsListedAndClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		c := s.session("c", "", billing, 1)
		c.create("billing.q")
		c.wantCode(c.publish("billing.q", "one", "two"), api.CodeOK)
		c.consume("billing.q", 1)
		list := c.connections()
		require.Empty(t, list.Faults)
		i := list.Connections[0]
		require.Equal(t, "c 1 1 2", fmt.Sprint(i.Node, " ", i.Sessions, i.Consumers, i.Held))
		require.NotZero(t, i.HeldSinceMs)

		s.lead(route.Main, "")
		operator, _ := s.dial("c", "", true)
		operator.ok(transport.OpControl, transport.Control{Kind: transport.ControlCloseConnection, Node: "c", Body: transport.ConnectionClose{Number: i.Number}.AppendTo(nil)})
		c.wantError(api.CodeSessionExpired)
		var q transport.QueueReply
		operator.ask(transport.Query{Kind: transport.QueryQueue, Name: "billing.q"}, &q)
		require.EqualValues(t, 2, q.Ready)
	})
}

func TestClientThatDoesNotRouteWorksInMain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("admin"))
		fill(s, "root")
		before, ok := s.dial("c", "u", false)
		require.Len(t, ok.Groups, 1)
		before.ok(transport.OpOpen, transport.Open{Session: sessionID(2)})
		before.attach(2, 1)
		other, _ := s.dial("c", "root", false)
		routing, _ := s.dial("c", "u", true)
		s.edit(func(l *layout.Layout) { l.Assign([]route.Assignment{{Pattern: "tax", Groups: []uint32{billing}}}) })
		before.ok(transport.OpPing, nil)
		other.ok(transport.OpPing, nil)
		require.Empty(t, other.early, "it would not understand OpLayout")
		routing.ok(transport.OpPing, nil)

		c, ok := s.dial("a", "u", false)
		require.Len(t, ok.Groups, 1)
		require.EqualValues(t, route.Main, ok.Groups[0].Group)
		require.Equal(t, api.CodeSessionExpired, c.outcome(transport.OpAttach, transport.Attach{Group: billing, Handle: 1, Session: sessionID(2), Epoch: 2}))
		require.Equal(t, api.CodeUnsupported, c.outcome(transport.OpAttach, transport.Attach{Group: billing, Handle: 1, Session: sessionID(2), Resume: true}))

		browse := func(queue string) transport.Query {
			return transport.Query{Kind: transport.QueryBrowse, Body: transport.BrowseQuery{Queue: queue}.AppendTo(nil)}
		}
		c.ok(transport.OpQuery, browse("a"))
		require.Contains(t, c.refusal(transport.OpQuery, browse("web.a")).Message, "queue web.a is in shard web")
		trace := transport.Query{Kind: transport.QueryTrace, Group: web, Body: transport.TraceQuery{Index: 1}.AppendTo(nil)}
		require.Equal(t, api.CodeUnsupported, c.outcome(transport.OpQuery, trace))
		routing.ok(transport.OpQuery, trace)
		c.ok(transport.OpQuery, transport.Query{Kind: transport.QueryQueue, Name: "web.a"})

		var list transport.ConsumerList
		c.ask(transport.Query{Kind: transport.QueryConsumers, Limit: 1}, &list)
		require.Len(t, list.Consumers, 12, "it could not ask for a second page")
		c.ask(transport.Query{Kind: transport.QueryConsumers, Name: "billing.a", After: fmt.Sprint(list.Consumers[6].ID)}, &list)
		require.Len(t, list.Consumers, 1)
		for n := range byte(4) {
			many := s.session("b", "root", web, 10+n)
			for i := range uint32(250) {
				many.consume("web.a", i+1)
			}
		}
		require.Contains(t, c.refusal(transport.OpQuery, transport.Query{Kind: transport.QueryConsumers}).Message, "name a queue")

		c.ok(transport.OpControl, transport.Control{Kind: transport.ControlBackup})
		routing.ok(transport.OpControl, transport.Control{Kind: controlTransfer, Group: billing})
		require.Equal(t, []uint32{route.Main, billing}, []uint32{s.admin.controls[0].Group, s.admin.controls[1].Group})
	})
}

func (c *testClient) shards(atLeast uint64) transport.ShardList {
	var list decoded[transport.ShardList]
	c.ask(transport.Query{Kind: transport.QueryShards, Body: transport.Marshal(&transport.ShardsQuery{AtLeast: atLeast})}, &list)
	return list.body
}

func TestLayoutIsFilteredByRightsAndNeedsNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("publish:*.eu"))
		c, _ := s.dial("c", "u", true)
		s.editInMain(func(l *layout.Layout) {
			for _, pattern := range []string{"tax.eu", "tax.us", "tax.eu.>"} {
				l.Assign([]route.Assignment{{Pattern: pattern, Groups: []uint32{web}}})
			}
		})
		require.EqualValues(t, 2, c.shards(2).Revision)
		for group := range s.groups {
			s.lead(group, "")
		}
		list := c.shards(3)
		var patterns []string
		for _, a := range list.Routes {
			patterns = append(patterns, a.Pattern)
		}
		require.Equal(t, []string{"billing.>", "tax.eu", "web.>"}, patterns)
		root, _ := s.dial("c", "root", true)
		require.Len(t, root.shards(0).Routes, 5)
	})
}

// A client must find the same owner with its routes as with all.
func FuzzFilteredRoutesFindTheOwner(f *testing.F) {
	for _, seed := range [][3]string{{"a.*", "a.>", "a.b"}, {">", "a.b.>", "a.b.c"}, {"a.b.dlq", "a.b", "a.b.dlq"}, {"*.*.c", "a.>", "a.b.c.dlq"}, {"a..b", "a..>", "a..b"}} {
		f.Add(seed[0], seed[1], seed[2])
	}
	f.Fuzz(func(t *testing.T, granted, assigned, name string) {
		rules, err := access.Compile(1, access.Document{Users: []access.User{userWith("look:" + granted)}}.Encode())
		if err != nil || route.CheckPattern(assigned) != nil || strings.ContainsAny(name, "*>") {
			return
		}
		r := newRights(rules, "u")
		if route.NewTable([]route.Assignment{{Pattern: assigned, Groups: []uint32{1}}}).Owner(name) == 1 && r.may(access.Any, name) {
			require.True(t, r.touches(assigned))
		}
	})
}

func FuzzConsumerKey(f *testing.F) {
	for _, seed := range []string{"", "7", "2/7", "0/7", "/", "1/2/3", "18446744073709551615"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if key, err := parseConsumerKey(text); err == nil {
			again, err := parseConsumerKey(key.String())
			require.NoError(t, err)
			require.Equal(t, key, again)
			require.NotZero(t, key.id+1, "the list would begin again")
		}
	})
}

func (s *sharded) change() transport.Control {
	body := transport.AccessDocument{Revision: catalogOf(s.groups[route.Main]).Access.Rules.Revision(), Document: s.users.Encode()}
	return transport.Control{Kind: transport.ControlSetAccess, Body: body.AppendTo(nil)}
}

func TestRevocationStopsConsumersOfEveryShardAtEveryNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("consume:>"))
		fill(s, "root")
		var consumers []*testClient
		for i, node := range []string{"a", "b", "c"} {
			for group, queue := range []string{"a", "billing.a", "web.a"} {
				c := s.session(node, "u", uint32(group), byte(2+i))
				c.consume(queue, 1)
				consumers = append(consumers, c)
			}
		}
		root, began := s.session("c", "root", web, 9), time.Now()
		s.users.User("u").Consume = nil
		root.ok(transport.OpControl, s.change())
		for _, c := range consumers {
			c.wantError(api.CodeSessionExpired)
		}
		require.Less(t, time.Since(began), 2*time.Second)
		root.create("web.other")
	})
}

func TestRevocationNamesTheShardThatIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("consume:>"))
		root, _ := s.dial("c", "root", true)
		s.lead(web, "")
		s.users.User("u").Look = []string{"q"}
		root.ok(transport.OpControl, s.change())

		s.users.User("u").Consume = nil
		change := s.change()
		for range 2 {
			began := time.Now()
			e := root.refusal(transport.OpControl, change)
			require.Equal(t, api.CodeUnknownOutcome, e.Code)
			require.Contains(t, e.Message, "in shard web:")
			require.InDelta(t, shardsWait, time.Since(began), float64(rulesEvery))
			require.False(t, s.nodes["b"].Rules().May("u", access.Consume, "q"))
		}
		s.lead(web, "b")
		root.ok(transport.OpControl, change)
	})
}

func TestQueryUsesTheRulesOfTheLeaderThatAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("look:>"))
		fill(s, "root")
		c, _ := s.dial("c", "u", true)
		s.users.User("u").Look = nil
		s.applyUsers(s.groups[route.Main])
		require.NoError(t, s.nodes["b"].Compare(t.Context(), "a"))
		s.lead(route.Main, "")
		require.Equal(t, api.CodeDenied, c.outcome(transport.OpQuery, transport.Query{Kind: transport.QueryQueue, Name: "web.a"}))
	})
}

func TestOtherShardsWorkWhileMainHasNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("look:>", "consume:>", "publish:>"))
		fill(s, "root")
		for group := range s.groups {
			s.lead(group, "")
		}
		started := s.start("d", false)
		s.greet(started.Broker, "u").wantError(api.CodeNoLeader)
		s.lead(web, "b")

		c := s.session("d", "u", web, 2)
		c.wantCode(c.publish("web.a", "m"), api.CodeOK)
		time.Sleep(2 * contentsLease)
		contents := func(queue string) transport.Query {
			return transport.Query{Kind: transport.QueryBrowse, Stale: true, Body: transport.BrowseQuery{Queue: queue, Bodies: true}.AppendTo(nil)}
		}
		c.ok(transport.OpQuery, contents("web.a"))
		require.Equal(t, api.CodeNoLeader, c.outcome(transport.OpQuery, contents("billing.a")))
		c.ok(transport.OpQuery, transport.Query{Kind: transport.QueryQueue, Name: "web.a"})
		c.ok(transport.OpQuery, transport.Query{Kind: transport.QueryCluster})
		require.Contains(t, c.refusal(transport.OpQuery, transport.Query{Kind: transport.QueryQueue, Name: "a"}).Message, "shard main")
		root, _ := s.dial("d", "root", true)
		root.ok(transport.OpControl, transport.Control{Kind: controlTransfer, Group: web})
		root.ok(transport.OpQuery, transport.Query{Kind: transport.QueryAccess, Stale: true})
	})
}

func TestWithoutALeaderATimelineFindsOnlyMessageIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("look:>", "consume:>"))
		c, _ := s.dial("c", "u", true)
		for group := range s.groups {
			s.lead(group, "")
		}
		time.Sleep(2 * contentsLease)
		search := func(m transport.TimelineQuery) transport.Query {
			return transport.Query{Kind: transport.QueryTimeline, Stale: true, Body: transport.Marshal(&m)}
		}
		require.Equal(t, api.CodeNoLeader, c.outcome(transport.OpQuery, search(transport.TimelineQuery{SenderID: "order-17"})))
		c.ok(transport.OpQuery, search(transport.TimelineQuery{Index: 17, SenderID: "0-17-0"}))
	})
}

func TestChangesOfTheLayoutAreAudited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith())
		c, _ := s.dial("c", "root", true)
		send := func(kind string, body any, revision uint64) {
			s.admin.reply = transport.Marshal(&transport.ShardReply{Revision: revision})
			c.ok(transport.OpControl, transport.Control{Kind: kind, Body: transport.Marshal(body)})
		}
		send(transport.ControlAssign, &transport.ShardChange{Shard: "web", Names: []string{"tax"}, Users: []string{"u"}}, 2)
		send(transport.ControlAssign, &transport.ShardChange{Shard: "web", Names: []string{"web.>"}}, 1)
		send(transport.ControlRebalance, &transport.PlacementChange{DryRun: true}, 2)
		require.Len(t, s.audited("user=root"), 1)
		require.Len(t, s.audited(`op="shard assign"`, "name=web", "names tax, users u"), 1)
	})
}

func TestOnlyVotersThatStayMayRelieveALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		s.edit(func(l *layout.Layout) { l.Shard(web).Nodes, l.Shard(web).Leaving = []string{"b", "c"}, []string{"a"} })
		require.Equal(t, []string{"c"}, successors(&s.nodes["b"].o, web))
		require.Empty(t, successors(&s.nodes["b"].o, billing))
	})
}

func TestShardWithoutAReplicaHasOnlyTheMetricsOfForwarding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(newSharded(t).nodes["a"].Collector())
		families, err := registry.Gather()
		require.NoError(t, err)
		var ofWeb []string
		for _, f := range families {
			for _, m := range f.Metric {
				var labels []string
				for _, l := range m.Label {
					labels = append(labels, l.GetName()+"="+l.GetValue())
				}
				if slices.Contains(labels, "group=2") {
					ofWeb = append(ofWeb, fmt.Sprint(f.GetName(), labels))
				}
			}
		}
		require.Equal(t, []string{"ferry_broker_sessions[group=2]", "ferry_broker_submit_queue_bytes[group=2]", "ferry_shard_info[durability=disk group=2 shard=web]"}, ofWeb)
	})
}
