package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// The first user may have been added while the node was down. But without any leader, an operator
// of a cluster without users needs the status.
func TestNodeWithALayoutWaitsForTheUsersIfItKnowsALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		for group := range s.groups {
			s.lead(group, "")
		}
		d := s.start("d", false)
		require.True(t, d.OpenToAll())
		s.lead(web, "b")
		s.session("d", "", web, 1)
		s.mu.Lock()
		d.confirmed = false
		s.mu.Unlock()
		require.False(t, d.OpenToAll())
	})
}

func TestNodeIsReadyWhileItReachesAnyLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("look:>"))
		awaitReady := func() (time.Duration, error) {
			began := time.Now()
			_, err := s.nodes["c"].AwaitReady(t.Context()) // it has no replica
			return time.Since(began), err
		}
		s.lead(route.Main, "")
		s.lead(billing, "")
		waited, err := awaitReady()
		require.NoError(t, err)
		require.Zero(t, waited)

		s.lead(web, "")
		waited, err = awaitReady()
		require.ErrorIs(t, err, api.CodeNoLeader)
		require.Equal(t, leaderWait+leaderPoll, waited)

		time.AfterFunc(leaderWait/2, func() { s.lead(web, "b") })
		waited, err = awaitReady()
		require.NoError(t, err)
		require.Less(t, waited, leaderWait)
	})
}

func TestStaleQueryWithOutdatedUsersIsNotAnsweredByAnotherNode(t *testing.T) {
	for _, user := range []string{"", "u"} {
		synctest.Test(t, func(t *testing.T) {
			var users []access.User
			owner := ""
			if user != "" {
				users, owner = append(users, userWith("look:>")), "root"
			}
			s := newSharded(t, users...)
			fill(s, owner)
			c, _ := s.dial("c", user, true)
			q := transport.Query{Kind: transport.QueryBrowse, Stale: true, Body: transport.BrowseQuery{Queue: "web.a", Bodies: user == ""}.AppendTo(nil)}
			c.ok(transport.OpQuery, q)
			s.users.Users = []access.User{{Name: "root", Admin: true}}
			s.applyUsers(s.groups[route.Main])
			require.NoError(t, s.nodes["b"].Compare(t.Context(), "a"))
			require.Contains(t, c.refusal(transport.OpQuery, q).Message, "node c has not applied the last change of users")

			admin := staleRequest{transport.Query{Kind: transport.QueryQueues, Group: web}.AppendTo(nil), anyUsers}
			_, err := s.nodes["b"].HandlePeerRequest(t.Context(), requestStaleQuery, admin.AppendTo(nil))
			require.NoError(t, err)
		})
	}
}

func TestRoutesAreFilteredByTheUsersThatCameWithTheLayout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("look:>"))
		c, _ := s.dial("c", "u", true)
		s.users.User("u").Look = []string{"web.a"}
		s.applyUsers(s.groups[route.Main])
		s.editInMain(func(*layout.Layout) {})
		require.Len(t, c.shards(2).Routes, 1)
	})
}

func TestUsersThatOnlyAFollowerOfMainHasDoNotBlockAttach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("look:>"))
		s.lead(route.Main, "")
		s.users.User("u").Publish = []string{"q"}
		s.applyUsers(s.groups[route.Main])
		time.Sleep(2 * rulesEvery)
		s.session("a", "root", web, 1)
	})
}

func TestPlacingNamesIsLimitedForEachUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("manage:q"))
		place := transport.Control{Kind: transport.ControlPlaceName, Body: transport.Marshal(&transport.NamePlacement{Name: "q"})}
		for user, want := range map[string]time.Duration{"u": time.Second, "root": 0} {
			began := time.Now()
			for range 2 {
				c, _ := s.dial("c", user, true)
				for range (placeBurst + placeRate) / 2 {
					c.ok(transport.OpControl, place)
				}
			}
			require.InDelta(t, want, time.Since(began), float64(time.Millisecond), user)
		}

		u := newUsage()
		done, err := u.awaitPlacement(t.Context())
		require.NoError(t, err)
		began := time.Now()
		time.AfterFunc(time.Second, done)
		_, err = u.awaitPlacement(t.Context())
		require.NoError(t, err)
		require.Equal(t, time.Second, time.Since(began))
	})
}

func TestConnectionIsClosedAlthoughOneOfItsShardsHasNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		c := s.session("c", "", route.Main, 1)
		c.ok(transport.OpOpen, transport.Open{Group: web, Session: sessionID(2)})
		c.ok(transport.OpAttach, transport.Attach{Group: web, Handle: 2, Session: sessionID(2), Epoch: 1})
		which := transport.ConnectionClose{Number: c.connections().Connections[0].Number}
		s.lead(web, "")
		operator, _ := s.dial("c", "", true)
		e := operator.refusal(transport.OpControl, transport.Control{Kind: transport.ControlCloseConnection, Node: "c", Body: which.AppendTo(nil)})
		require.Equal(t, api.CodeUnknownOutcome, e.Code)
		require.Contains(t, e.Message, "in shard web,")
		c.wantError(api.CodeSessionExpired)
	})
}

func TestListAsksOnlyShardsThatCanHaveItsNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		queues := fill(s, "")
		c, _ := s.dial("c", "", true)
		s.edit(func(l *layout.Layout) {
			l.Shards = append(l.Shards, layout.Shard{
				Group: 3, Name: "new", Replicas: 1, Nodes: []string{"b"}, Created: l.Revision, Generation: l.Revision, Founder: "b/1",
			})
			l.NextGroup++
			l.Assign([]route.Assignment{{Pattern: "new.>", Groups: []uint32{3}}})
		})
		names, _ := c.queueNames(transport.Query{})
		require.Equal(t, queues, names)
		names, _ = c.queueNames(transport.Query{Name: "new.x"})
		require.Empty(t, names)
		s.edit(func(l *layout.Layout) { l.Shard(3).NeedsSource = true })
		require.Contains(t, c.refusal(transport.OpQuery, transport.Query{Kind: transport.QueryQueues}).Message, "lacks shard new")

		s.lead(web, "")
		names, _ = c.queueNames(transport.Query{Name: "billing."})
		require.Len(t, names, 4)
		_, missing := c.queueNames(transport.Query{Name: "web.a", Partial: true})
		require.Equal(t, []string{"web"}, missing)
	})
}

func FuzzPrefixFindsEveryOwner(f *testing.F) {
	for _, seed := range [][3]string{{"a.>", "a.", "dlq"}, {"a", "a.d", "lq"}, {"a.>", "a.b", "c"}, {"a.b.>", "a", ".b.c"}, {"a.>", "a.", ""}, {"a.b", "a.b.dlq", ""}} {
		f.Add(seed[0], seed[1], seed[2])
	}
	var base *layout.Layout
	f.Fuzz(func(t *testing.T, pattern, prefix, rest string) {
		if base == nil {
			synctest.Test(t, func(t *testing.T) { base = newSharded(t).nodes["a"].Current().Layout })
		}
		next := base.Edit()
		next.Assign([]route.Assignment{{Pattern: pattern, Groups: []uint32{web}}})
		if l, err := next.Seal(); err == nil {
			require.True(t, ownersOf(l, prefix)[l.Owner(prefix+rest)])
		}
	})
}

func TestUnknownGroupWithoutALayoutIsNotFound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &shardedNode{s: &sharded{}, catalog: catalogOf(newFakeGroup(t))}
		b := startBroker(t, "a", newLeading(t, "a"), nil, func(o *Options) { o.Catalog = n })
		c, open := attached(t, b, 1), transport.Open{Group: 7, Session: sessionID(2)}
		require.Equal(t, api.CodeNotFound, c.outcome(transport.OpOpen, open))
		require.Equal(t, api.CodeNotFound, c.outcome(transport.OpQuery, transport.Query{Kind: transport.QueryQueues, Group: 7}))
		b.LeaderChanged(route.Main, transport.GroupInfo{}, false)
		require.Equal(t, api.CodeNoLeader, c.outcome(transport.OpOpen, open))
	})
}

func TestLeaderChecksTheAmendOfANodeWithoutAReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		b := s.nodes["b"]
		sh := b.shards.get(web)
		sh.dispatcher.Close()
		sh.dispatcher = b.dispatch.Open(sh.group, dispatch.GroupOptions{
			Alarms: func() dispatch.Alarms { return 0 }, RouteChanged: func() {},
			QueueRoom: func() command.QueueRoom { return b.queueRoom(sh) },
			PrepareAmend: func(x *command.Amend) *transport.Result {
				if x.Items[0].Index == 1 {
					return new(frames.Refusal(api.CodeConflict, fileIsLost("b")))
				}
				return sh.prepareAmend(x)
			},
		})
		sh.dispatcher.SetLeader(s.leaderOf(web), true)
		c := s.session("c", "", web, 1)
		c.create("web.q")
		for _, index := range []uint64{2, 1} {
			before, _ := s.groups[web].counted()
			code := c.outcome(transport.OpAmend, transport.Amend{OpHeader: c.header(), Queue: "web.q", Action: api.AmendDelete, Items: []api.AmendItem{{Index: index}}})
			after, _ := s.groups[web].counted()
			require.Equal(t, index == 1, code == api.CodeConflict)
			require.Equal(t, index == 1, after == before, "only the refused one stays out of the log")
		}
	})
}

func TestReplicaOfAnOldGenerationDoesNotChooseTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		c := s.nodes["c"]
		c.OpenGroup(otherGroup{s.groups[web], web})
		c.LeaderChanged(web, transport.GroupInfo{Leader: "a", Term: 9}, false)
		require.Equal(t, "a", c.shards.leaders(web)[0].Leader)
		s.edit(func(l *layout.Layout) { l.Shard(web).Generation, l.Shard(web).Founder = l.Revision, "b/1" })
		require.Equal(t, "b", c.shards.leaders(web)[0].Leader)
	})
}
