package broker

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

func TestLeaderReportsTheHighestUseOfItsShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.g.raise(command.VersionCurrent)
		c := attached(t, p.b, 1)
		for i := range queuesAtOnce {
			c.create(fmt.Sprint("q", i))
		}
		c.consume("q70", 1)
		var leader, follower limit.Uses
		p.a.NoteLimits(t.Context(), &leader)
		p.b.NoteLimits(t.Context(), &follower)
		require.Equal(t, limit.Use{Used: 1, Max: api.MaxConsumersPerQueueV4, Of: "q70"}, leader[limit.Consumers])
		require.Equal(t, limit.Use{Used: 2 * queuesAtOnce, Max: api.MaxQueues, Of: "main"}, leader[limit.Queues])
		require.EqualValues(t, 1, leader[limit.Sessions].Used)
		require.EqualValues(t, 1, follower[limit.Connections].Used)
		require.Zero(t, follower[limit.Queues])
		require.EqualValues(t, 1, leader[limit.SessionConsumers].Used)
		require.Positive(t, leader[limit.UserBytes].Used)
	})
}

func TestFullDeduplicationWindowIsReportedAndExplained(t *testing.T) {
	lettersTest(t, command.VersionCurrent, func(t *testing.T, s *takeStage) {
		s.declare("q", client.QueueSettings{Dedup: time.Minute, DedupCapacity: 2}, client.QueueOptions{})
		for _, id := range []string{"a", "b"} {
			require.NotContains(t, s.reasons("q"), api.ExplainLimit)
			_, err := s.far.Publish(t.Context(), "q", client.Message{DedupID: id})
			require.NoError(t, err)
		}
		var all limit.Uses
		s.a.NoteLimits(t.Context(), &all)
		require.Equal(t, limit.Use{Used: 2, Max: 2, Of: "q"}, all[limit.Dedup])
		require.Contains(t, s.reasons("q")[api.ExplainLimit], "2 of 2 IDs of one deduplication window are in use")
		time.Sleep(2 * time.Minute)
		require.NotContains(t, s.reasons("q"), api.ExplainLimit)
	})
}

func TestLeaderNamesTheClientOfAnotherNodeThatLeaksConsumers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.g.raise(command.VersionCurrent)
		c := attached(t, p.b, 1)
		c.create("q")
		for i := range uint32(820) {
			c.consume("q", i+1)
		}
		var all limit.Uses
		p.a.NoteLimits(t.Context(), &all)
		require.Equal(t, limit.Use{Used: 820, Max: api.MaxConsumersPerSessionV3, Of: p.b.conns.all()[0].text()}, all[limit.SessionConsumers])
	})
}

func TestTheServiceWithTheMostConnectionsIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		attached(t, p.b, 1)
		var all limit.Uses
		limit.Note(&all, limit.ConnectionMemory, 8, 10, "")
		limit.Note(&all, limit.AMQPConnections, 8, 10, "")
		p.b.NoteLimits(t.Context(), &all)
		require.NotEmpty(t, all[limit.ConnectionMemory].By)
		require.Empty(t, all[limit.AMQPConnections].By, "the client is a native one")
	})
}

func TestOpenFilesNameAServiceOnlyIfMostAreConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		attached(t, p.b, 1)
		for files, by := range map[int64]string{2: p.b.conns.all()[0].service().String(), 100: ""} {
			all := limit.Uses{limit.OpenFiles: {Used: files, Max: files}}
			p.b.NoteLimits(t.Context(), &all)
			require.Equal(t, by, all[limit.OpenFiles].By)
		}
	})
}

func TestTheQueueWithTheMostWatchesIsNamed(t *testing.T) {
	onBothNodes(t, func(t *testing.T, w *watching) {
		w.publisher.create("other")
		for _, queue := range []string{"q", "q", "other"} {
			w.client().watch(queue, 1, time.Minute)
		}
		var all limit.Uses
		w.a.NoteLimits(t.Context(), &all)
		require.Equal(t, limit.Use{Used: 3, Max: api.MaxShardWatches, Of: "main"}, all[limit.ShardWatches])
		all[limit.ShardWatches].Max = 3
		w.a.NoteLimits(t.Context(), &all)
		require.Equal(t, "q", all[limit.ShardWatches].By)
	})
}

func TestLimitsOfTheClusterNameTheirLargestUser(t *testing.T) {
	var l layout.Layout
	for i := range 3600 {
		l.Names = append(l.Names, route.Assignment{Pattern: fmt.Sprintf("q%04d", i), Implicit: i >= 1000})
	}
	hash := fmt.Sprintf("pbkdf2$%040d$%064d", 0, 0)
	d := access.OpenDocument()
	var x access.Extras
	for i := range 1700 {
		name := fmt.Sprint("u", i)
		d.Users = append(d.Users, access.User{Name: name, Look: []string{strings.Repeat("q", 100)}})
		x.Passwords = append(x.Passwords, access.Password{Login: name, User: name, Hash: hash})
	}
	d.User("u7").Publish = []string{"orders"}
	for i := range 830 {
		name := fmt.Sprint("v", i)
		p := access.Policy{Vhost: "v1", Name: name, Pattern: "q", ApplyTo: "all", Definition: []byte("{}"), Owner: "u1"}
		if i < 260 {
			p.Vhost, p.Definition = "v2", fmt.Appendf(nil, `{"a":"%01000d"}`, 0)
		}
		x.Vhosts, x.Policies = append(x.Vhosts, access.Vhost{Name: name}), append(x.Policies, p)
	}
	rules, err := access.Compile(1, d.Encode())
	require.NoError(t, err)
	rules, err = rules.WithExtras(x)
	require.NoError(t, err)

	var all limit.Uses
	noteCluster(&all, &l, rules)
	for k, by := range map[limit.Kind]string{
		limit.Assignments: "names such as q1800",
		limit.MemoryNames: "names such as q2300",
		limit.UserBytes:   "u7",
		limit.Passwords:   "",
		limit.Vhosts:      "",
		limit.Policies:    "v1",
		limit.PolicyBytes: "v2",
	} {
		require.GreaterOrEqual(t, all[k].Part(), limit.NearBegins, k)
		require.Equal(t, by, all[k].By, k)
	}
}
