package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func newUsersDriver(t *testing.T) *driver {
	d := &driver{t: t, s: newState(1)}
	if recordDriver != nil {
		recordDriver(d)
	}
	d.ok(&command.SetVersion{Version: command.VersionUsers})
	return d
}

func (d *driver) setUsers(users ...access.User) {
	d.t.Helper()
	d.ok(&command.AccessSet{Revision: d.s.access.Rules.Revision(), Document: access.Document{Users: users}.Encode()})
}

// as opens a session of a user, and returns the header of its first operation.
func (d *driver) as(user string) command.OpHeader {
	d.t.Helper()
	id := sessionID(strconv.FormatUint(d.s.Index(), 10))
	d.ok(&command.Open{Session: id, Principal: user})
	d.ok(&command.Attach{Session: id, Connection: 1, Epoch: 1, Node: "n", Principal: user, Revision: d.s.access.Rules.Revision()})
	return command.OpHeader{Session: id, Connection: 1, Epoch: 1, Number: 1}
}

func (d *driver) code(c command.Command) api.Code { return d.do(c).Results[0].Code }

func TestUsersChangeOnlyFromTheRevisionThatWasRead(t *testing.T) {
	first := &command.AccessSet{Document: access.OpenDocument().Encode()}
	require.Equal(t, api.CodeUnsupported, (&driver{t: t, s: newState(1)}).code(first))
	d := newUsersDriver(t)
	d.ok(first)
	require.EqualValues(t, 1, d.ok(first).Results[0].Value, "a repetition")
	require.Equal(t, api.CodeConflict, d.code(&command.AccessSet{Document: access.Document{}.Encode()}))
	require.Equal(t, api.CodeInvalid, d.code(&command.AccessSet{Revision: 1, Document: []byte("{")}))
	require.Zero(t, d.s.Access().Revoked)
}

func TestSessionNeedsAnAttachOfItsUserByCurrentRules(t *testing.T) {
	d := newUsersDriver(t)
	d.setUsers(access.User{Name: "a", Admin: true})
	d.setUsers(access.User{Name: "a"})
	d.ok(&command.Open{Principal: "a"})
	attach := func(user string, revision uint64) api.Code {
		return d.code(&command.Attach{Connection: 1, Epoch: 1, Node: "n", Principal: user, Revision: revision})
	}
	require.Equal(t, api.CodeBusy, attach("a", 1))
	require.Equal(t, api.CodeBusy, attach("", 0))
	require.Equal(t, api.CodeDenied, attach("b", 2))
	require.Equal(t, api.CodeFenced, d.code(&command.QueueCreate{OpHeader: command.OpHeader{Number: 1}, Queue: "q"}))
	require.Equal(t, api.CodeOK, attach("a", 2))
	require.Equal(t, api.CodeFenced, d.code(&command.End{Connection: 2, Epoch: 1}))
}

func TestSubscribingAgainAdoptsASubscription(t *testing.T) {
	d := newUsersDriver(t)
	subscribe := func(user, queue string) {
		require.True(t, d.code(&command.Subscribe{OpHeader: d.as(user), Topic: "t", Queue: queue, Filter: ">"}).Accepted())
	}
	d.ok(&command.TopicCreate{OpHeader: d.as(""), Topic: "t"})
	subscribe("", "before")
	d.setUsers(access.OpenDocument().Users...)
	subscribe("", "after")
	d.setUsers(access.User{Name: "u", Admin: true})
	require.False(t, d.queue("before").Stopped, "it is older than the users")
	x, _ := d.s.Explain("after", 1)
	require.Equal(t, ExplainedCause{Kind: api.ExplainStopped, Name: "t", Note: access.AnonymousUser}, x.Reasons[0])
	subscribe("u", "after")
	require.Equal(t, "u", d.queue("after").Owner)
	require.False(t, d.queue("after").Stopped)
	subscribe(access.AdminUser, "after")
	d.setUsers()
	require.False(t, d.queue("after").Stopped)
}

func TestSessionsAndSubscriptionsFollowRandomChangesOfRights(t *testing.T) {
	d, random := newUsersDriver(t), rand.New(rand.NewPCG(1, 2))
	users := []access.User{{Name: "a", Consume: []string{">"}, Manage: []string{"t"}}, {Name: "b", Consume: []string{">"}}, {Name: "c", Consume: []string{">"}}}
	d.setUsers(users...)
	d.ok(&command.TopicCreate{OpHeader: d.as(access.AdminUser), Topic: "t"})
	for i, u := range users {
		d.ok(&command.Subscribe{OpHeader: d.as(u.Name), Topic: "t", Queue: u.Name, Filter: ">", Required: i == 0})
	}
	stored := map[string]uint64{}
	for range 60 {
		u := &users[random.IntN(len(users))]
		h := d.as(u.Name)
		if u.Consume == nil {
			u.Consume = []string{">"}
		} else {
			d.ok(&command.Consume{OpHeader: h, Queue: u.Name, Consumer: 1})
			u.Consume = nil
		}
		pinned, hash := d.s.Snapshot(), d.s.Hash()
		d.setUsers(users...)
		require.Equal(t, hash, pinned.Hash())
		require.Equal(t, u.Consume != nil, d.s.HasSession(h.Session))
		if random.IntN(2) == 0 {
			var b bytes.Buffer
			_, err := d.s.Snapshot().WriteTo(&b)
			require.NoError(t, err)
			restored, err := restoreState(&b, nil)
			require.NoError(t, err)
			require.Equal(t, d.s.Hash(), restored.Hash())
			d.s = restored
		}
		require.Empty(t, d.ok(&command.Publish{OpHeader: d.as(access.AdminUser), Queue: "t", Count: 1, Records: testRecords(1, 4)}).Effects)
		for _, u := range users {
			stored[u.Name] += uint64(len(u.Consume))
			require.Equal(t, stored[u.Name], d.queue(u.Name).Ready)
			require.Equal(t, u.Consume == nil, d.queue(u.Name).Stopped)
		}
	}
}

func TestRequiredSubscriptionStopsWithoutManageOnItsTopic(t *testing.T) {
	d := newUsersDriver(t)
	u := access.User{Name: "u", Consume: []string{"t"}, Manage: []string{"t"}}
	d.setUsers(u)
	d.ok(&command.TopicCreate{OpHeader: d.as("u"), Topic: "t"})
	d.ok(&command.Subscribe{OpHeader: d.as("u"), Topic: "t", Queue: "plain", Filter: ">"})
	d.ok(&command.Subscribe{OpHeader: d.as("u"), Topic: "t", Queue: "required", Filter: ">", Required: true, Settings: api.QueueSettings{MaxMessages: 1}})
	publish := func() api.Code {
		return d.code(&command.Publish{OpHeader: d.as(access.AdminUser), Queue: "t", Count: 1, Records: testRecords(1, 4)})
	}
	require.Equal(t, api.CodeOK, publish())
	require.NotEqual(t, api.CodeOK, publish())
	d.setUsers(access.User{Name: "u", Consume: u.Consume})
	require.Equal(t, api.CodeOK, publish())
	require.False(t, d.queue("plain").Stopped)
	require.True(t, d.queue("required").Stopped)
	d.setUsers(u)
	require.False(t, d.queue("required").Stopped)
}

// Connections know only the ID of their token, so those with the old secret would stay open.
func TestTokenCannotGetAnotherHash(t *testing.T) {
	d := newUsersDriver(t)
	old, _ := access.NewToken("u", time.Time{}, time.Time{})
	next, _ := access.NewToken("u", time.Time{}, time.Time{})
	d.setUsers(access.User{Name: "u", Tokens: []access.Token{old}})
	forged := access.Document{Users: []access.User{{Name: "u", Tokens: []access.Token{{ID: old.ID, Hash: next.Hash}}}}}
	r := d.do(&command.AccessSet{Revision: 1, Document: forged.Encode()}).Results[0]
	require.Equal(t, api.CodeInvalid, r.Code)
	require.Contains(t, r.Detail, "token "+old.ID+" of user u")
	d.setUsers(access.User{Name: "u", Tokens: []access.Token{next}})
}

func TestOneUserCannotTakeAllSessions(t *testing.T) {
	d := newUsersDriver(t)
	d.setUsers(access.User{Name: "greedy"}, access.User{Name: "other"})
	open := func(user, name string) command.Command {
		return &command.Open{Session: sessionID(name), Principal: user}
	}
	d.ok(open("other", "detached"))
	d.many(api.MaxUserSessions, func(i int) command.Command { return open("greedy", fmt.Sprint("s", i)) })
	d.many(api.MaxUserSessions-1, func(i int) command.Command {
		return &command.Attach{Session: sessionID(fmt.Sprint("s", i+1)), Connection: 1, Epoch: 1, Node: "n", Principal: "greedy", Revision: 1}
	})
	d.s = copyOf(t, d.s)
	last := d.as("greedy")
	require.False(t, d.s.HasSession(sessionID("s0")), "the user's own detached session makes room")
	r := d.do(open("greedy", "too many")).Results[0]
	require.Equal(t, []any{api.CodeBusy, api.CauseSessions}, []any{r.Code, r.Cause})
	require.Contains(t, r.Detail, "user greedy")
	require.True(t, d.s.HasSession(sessionID("detached")))
	d.as("other")
	d.ok(&command.End{Session: last.Session, Connection: 1, Epoch: 1})
	d.as("greedy")
}
