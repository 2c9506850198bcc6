package broker

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/table"
	"github.com/ferrymq/ferrymq/transport/wire"
)

func recordFrom(t *testing.T, userID string) []byte {
	p := table.Properties{Headers: table.Table(nil).With("n", table.Int(7)), Priority: 1, Timestamp: 1, Type: "t", UserID: userID, AppID: "a"}
	data, err := record.Append(nil, &record.Message{
		Envelope: &record.Envelope{Properties: p.AppendTo(nil)}, DeadlineMillis: uint64(time.Now().Add(time.Hour).UnixMilli())})
	require.NoError(t, err)
	return data
}

func TestOnlyAnAdministratorSetsTheUserIDOfAnotherUser(t *testing.T) {
	for _, rights := range [][]string{{"publish:q", "manage:q", "consume:q"}, {"publish:>", "manage:q", "consume:q"}, {"admin"}} {
		for _, id := range []string{"", "u", "root", "guest"} {
			synctest.Test(t, func(t *testing.T) {
				s := newRightsScene(t, userWith(rights...))
				send := func(op transport.Op, m payload) {
					t.Helper()
					code := s.user.outcome(op, m)
					require.Equal(t, id != "" && id != "u" && rights[0] != "admin", code == api.CodeDenied, "%v as %q with %v: %v", op, id, rights, code)
				}
				data, to := recordFrom(t, id), routed.Address{Keys: []string{"q"}}
				one, addressed := wire.AppendBytes(nil, data), wire.AppendBytes(nil, append(to.AppendTo(nil), data...))
				send(transport.OpPublish, transport.Publish{OpHeader: s.h(), Queue: "q", Count: 3, Records: slices.Concat(replyingTo(""), one, replyingTo(""))})
				send(transport.OpRoute, transport.Route{OpHeader: s.h(), Count: 1, Records: addressed})
				send(transport.OpCommit, transport.Commit{OpHeader: s.h(), Publishes: []transport.CommitPublish{{Queue: "q", Count: 1, Records: one}}})
				send(transport.OpCommit, transport.Commit{OpHeader: s.h(), Publishes: []transport.CommitPublish{{Count: 1, Records: addressed}}})
				send(transport.OpRequest, transport.Request{OpHeader: s.h(), Queue: "q", Records: one})
				send(transport.OpReply, transport.Reply{OpHeader: s.h(), Incarnation: s.leased.Incarnation, Place: s.leased.Place, Token: s.leased.Token, Records: one})
				send(transport.OpAmend, transport.Amend{OpHeader: s.h(), Queue: "q", Action: api.AmendEdit, Items: []api.AmendItem{{Place: 1}}, Record: data})
			})
		}
	}
}

func TestAnonymousIsGuestUnlessAUserHasThatName(t *testing.T) {
	for other, allowed := range map[string]bool{"shop": true, "guest": false} {
		rules, err := access.Compile(1, access.Document{Users: []access.User{{Name: access.AnonymousUser}, {Name: other}}}.Encode())
		require.NoError(t, err)
		require.Equal(t, allowed, newRights(rules, access.AnonymousUser).checkUserID(recordFrom(t, "guest")) == "", other)
	}
}
