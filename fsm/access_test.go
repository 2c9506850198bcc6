package fsm

import (
	"bytes"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func newUsersDriver(t *testing.T) *driver {
	d := &driver{t: t, s: New(1)}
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
	require.Equal(t, api.CodeUnsupported, (&driver{t: t, s: New(1)}).code(first))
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
	users := []access.User{{Name: "a", Consume: []string{">"}}, {Name: "b", Consume: []string{">"}}, {Name: "c", Consume: []string{">"}}}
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
			restored, err := Restore(&b, nil)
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
