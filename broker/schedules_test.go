package broker

import (
	"fmt"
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

// pausedSchedule returns a schedule for which the leader proposes no ticks.
func pausedSchedule(target, name string, size int) api.Schedule {
	data, _ := record.Append(nil, &record.Message{Body: make([]byte, size)})
	return api.Schedule{Target: target, Name: name, Timing: api.Timing{Cron: "0 3 * * *", Zone: "Europe/Berlin"}, Record: data, Paused: true}
}

func (c *testClient) onSchedule(action api.ScheduleAction, x api.Schedule) transport.Schedule {
	return transport.Schedule{OpHeader: c.header(), Action: action, Schedule: x}
}

// allSchedules reads all pages of a query.
func (c *testClient) allSchedules(q transport.Query) (all []api.ScheduleInfo) {
	for more := true; more; {
		var list transport.ScheduleList
		reply := c.ask(q, &list)
		require.Less(c.t, len(reply.Body), 1<<20)
		for _, x := range list.Schedules {
			all, q.After = append(all, x), transport.ScheduleCursor(&x.Schedule)
		}
		more = list.More
	}
	return all
}

// scheduleRightsRows are the rows of schedules. Each first creates the schedule a of the queue q.
func scheduleRightsRows() (rows []rightsRow) {
	add := func(op transport.Op, needs string, body func(*testClient) payload) {
		rows = append(rows, rightsRow{op, needs, func(s *rightsScene) payload {
			s.root.ok(transport.OpSchedule, s.root.onSchedule(api.ScheduleCreate, pausedSchedule("q", "a", 1)))
			return body(s.user)
		}})
	}
	act := func(needs string, action api.ScheduleAction, target string) {
		add(transport.OpSchedule, needs, func(c *testClient) payload { return c.onSchedule(action, pausedSchedule(target, "a", 1)) })
	}
	query := func(needs string, q transport.Query) {
		add(transport.OpQuery, needs, func(*testClient) payload { return q })
	}
	act("manage:t publish:t", api.ScheduleCreate, "t")
	act("manage:q publish:q", api.ScheduleSet, "q")
	act("manage:q publish:q", api.ScheduleResume, "q")
	act("manage:q publish:q", api.ScheduleRun, "q")
	act("manage:q", api.SchedulePause, "q")
	act("manage:q", api.ScheduleDelete, "q")
	query("", transport.Query{Kind: transport.QuerySchedules})
	query("", transport.Query{Kind: transport.QuerySchedulesNamed, Name: "a"})
	query("", transport.Query{Kind: transport.QuerySchedulesLate})
	query("any:q", transport.Query{Kind: transport.QuerySchedules, Name: "q"})
	query("any:q", transport.Query{Kind: transport.QuerySchedule, Name: "q", After: "a"})
	return rows
}

func TestSchedulesThatNoShardAcceptsDoNotReachTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t)
		c := s.root
		c.create("q")
		refused := func(want api.Code, text string, change func(*api.Schedule)) {
			t.Helper()
			before, x := s.hash(), pausedSchedule("q", "a", 1)
			change(&x)
			require.Contains(t, c.wantCode(c.send(transport.OpSchedule, c.onSchedule(api.ScheduleSet, x)), want).Detail, text)
			require.Equal(t, before, s.hash())
		}
		refused(api.CodeInvalid, "longer than", func(x *api.Schedule) { x.Name = strings.Repeat("x", 197) })
		refused(api.CodeInvalid, "cron expression", func(x *api.Schedule) { x.Timing.Cron = "61 * * * *" })
		refused(api.CodeInvalid, "Europe/Nowhere", func(x *api.Schedule) { x.Timing.Zone = "Europe/Nowhere" })
		refused(api.CodeInvalid, "interval", func(x *api.Schedule) { x.Timing = api.Timing{EveryMs: 1 << 63} })
		refused(api.CodeInvalid, "checksum", func(x *api.Schedule) { x.Record[len(x.Record)-1]++ })
		refused(api.CodeTooLarge, "at most 65536", func(x *api.Schedule) { *x = pausedSchedule("q", "a", api.MaxScheduleMessageBytes+1) })
		for _, q := range []transport.Query{{Kind: transport.QuerySchedules, Name: "missing"}, {Kind: transport.QuerySchedule, Name: "q", After: "a"}} {
			require.Equal(t, api.CodeNotFound, c.outcome(transport.OpQuery, q))
		}
	})
}

func TestARunByHandCountsAgainstThePublishRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		user := userWith("manage:q", "publish:q")
		user.PublishRate = 1
		s := newSecured(t, user)
		s.root.create("q")
		u, x := s.attach(s.b, "u", 2), pausedSchedule("q", "a", 1)
		u.ok(transport.OpSchedule, u.onSchedule(api.ScheduleCreate, x))
		u.ok(transport.OpSchedule, u.onSchedule(api.ScheduleRun, x))
		require.Equal(t, api.CauseRate, u.wantCode(u.send(transport.OpSchedule, u.onSchedule(api.ScheduleRun, x)), api.CodeBusy).Cause)
		u.ok(transport.OpSchedule, u.onSchedule(api.ScheduleDelete, x))
		require.Len(t, s.audited("user=u", "schedule create", "0 3 * * *", "Europe/Berlin"), 1)
	})
}

func TestOnlyUsersWhoCouldReadOrManageItSeeTheMessageOfASchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith("consume:c", "look:l", "manage:m", "publish:p"), access.User{Name: "watcher", Look: []string{access.All}})
		for _, queue := range []string{"c", "l", "m", "p", "secret"} {
			s.root.create(queue)
			s.root.ok(transport.OpSchedule, s.root.onSchedule(api.ScheduleCreate, pausedSchedule(queue, "a", 1)))
		}
		for i, c := range []struct{ user, want string }{{"u", "c (l) m (p)"}, {"watcher", "(c) (l) (m) (p) (secret)"}, {"root", "c l m p secret"}} {
			u := s.attach(s.b, c.user, byte(2+i))
			for _, q := range []transport.Query{{Kind: transport.QuerySchedules, Limit: 2}, {Kind: transport.QuerySchedulesNamed, Name: "a", Stale: true}} {
				var got []string
				for _, x := range u.allSchedules(q) {
					require.Equal(t, x.Hidden, len(x.Schedule.Record) == 0)
					got = append(got, fmt.Sprintf(map[bool]string{false: "%s", true: "(%s)"}[x.Hidden], x.Schedule.Target))
				}
				require.Equal(t, c.want, strings.Join(got, " "))
			}
		}
	})
}

func TestPagesOfLargeSchedulesLeaveNoneOut(t *testing.T) {
	// The pages of a shard with large messages end early, those of the other shard do not.
	var want []string
	shards := make([][]api.ScheduleInfo, 2)
	for i := range 60 {
		shard := i % 3 / 2
		x := pausedSchedule(fmt.Sprintf("q%02d", i), "a", (1-shard)*api.MaxScheduleMessageBytes)
		shards[shard], want = append(shards[shard], api.ScheduleInfo{Schedule: x}), append(want, x.Target)
	}
	for _, limit := range []uint32{1, 7, 100} {
		var got []string
		for after, more := "", true; more; {
			var all transport.ScheduleList
			for _, stored := range shards {
				rest := slices.DeleteFunc(slices.Clone(stored), func(x api.ScheduleInfo) bool { return cursorOf(&x) <= after })
				all = mergeSchedules(all, firstSchedules(transport.ScheduleList{Schedules: rest}, limit), limit)
			}
			require.Less(t, len(all.AppendTo(nil)), 1<<20)
			for _, x := range all.Schedules {
				got, after = append(got, x.Schedule.Target), cursorOf(&x)
			}
			more = all.More
		}
		require.Equal(t, want, got)
	}
}

func TestUpcomingTimesSkipThoseThatOneMessageWillStandFor(t *testing.T) {
	every := api.Schedule{Timing: api.Timing{EveryMs: 1000}}
	now := time.UnixMilli(10_500)
	for _, c := range []struct {
		x    api.ScheduleInfo
		want []int64
	}{
		{api.ScheduleInfo{Schedule: every, SinceMs: 10_200}, []int64{11_200, 12_200, 13_200, 14_200, 15_200}},
		{api.ScheduleInfo{Schedule: every, SinceMs: 10_003, NextMs: 11_000}, []int64{11_000, 12_000, 13_000, 14_000, 15_000}},
		{api.ScheduleInfo{Schedule: every, NextMs: 3000}, []int64{3000, 11_000, 12_000, 13_000, 14_000}},
		{api.ScheduleInfo{Schedule: every, Stopped: true}, nil},
		{api.ScheduleInfo{Schedule: pausedSchedule("q", "a", 1)}, nil},
	} {
		require.Equal(t, c.want, upcoming(&c.x, now))
	}
}

func TestSchedulesOfAllShardsAreListedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("look:web.>", "look:c"))
		for group, targets := range [][]string{{"a", "c", "x"}, {"billing.a"}, {"web.a", "web.a-b"}} {
			c := s.session("c", "root", uint32(group), 1)
			for _, target := range targets {
				c.create(target)
				c.ok(transport.OpSchedule, c.onSchedule(api.ScheduleCreate, pausedSchedule(target, "1", 1)))
				c.ok(transport.OpSchedule, c.onSchedule(api.ScheduleCreate, pausedSchedule(target, "2", 1)))
			}
		}
		list := func(c *testClient, q transport.Query) string {
			var names []string
			for _, x := range c.allSchedules(q) {
				names = append(names, x.Schedule.Target+"/"+x.Schedule.Name)
			}
			return strings.Join(names, " ")
		}
		root, _ := s.dial("b", "root", true)
		user, _ := s.dial("b", "u", true)
		for limit := range uint32(5) {
			q := transport.Query{Kind: transport.QuerySchedules, Limit: limit, Stale: limit%2 == 0}
			require.Equal(t, "a/1 a/2 billing.a/1 billing.a/2 c/1 c/2 web.a/1 web.a/2 web.a-b/1 web.a-b/2 x/1 x/2", list(root, q))
			require.Equal(t, "c/1 c/2 web.a/1 web.a/2 web.a-b/1 web.a-b/2", list(user, q))
			q.Name = "web.a"
			require.Equal(t, "web.a/1 web.a/2", list(user, q))
			q.Kind, q.Name = transport.QuerySchedulesNamed, "2"
			require.Equal(t, "a/2 billing.a/2 c/2 web.a/2 web.a-b/2 x/2", list(root, q))
			q.Kind = transport.QuerySchedulesLate
			require.Empty(t, list(root, q))
		}
	})
}
