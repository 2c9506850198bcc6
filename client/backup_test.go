package client

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A new leader does not know the restore of the old one. ErrNotFound says that nothing was restored,
// which is certain only while the client still sends the backup.
func TestRestoreThatLosesItsLeader(t *testing.T) {
	checkRefusedRestore(t, api.CodeNotFound, ErrNotFound)
}

// The users of the backup can end the client's login before it has the result.
func TestRestoreThatLosesItsLogin(t *testing.T) { checkRefusedRestore(t, api.CodeDenied, ErrDenied) }

func checkRefusedRestore(t *testing.T, code api.Code, refusal error) {
	for _, afterAll := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster(t, "n1")
			conn := c.connect()
			defer conn.Close()
			c.setHook(func(fc *fakeConn, f transport.Frame) bool {
				var control transport.Control
				var q transport.RestoreWrite
				switch {
				case f.Op != transport.OpControl || control.Decode(f.Payload) != nil || q.Decode(control.Body) != nil:
					return false
				case afterAll && len(q.Data) > 0:
					fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: transport.RestoreReply{}.AppendTo(nil)})
				default:
					fc.send(transport.OpError, f.Stream, transport.Errorf(code, "it has ended"))
				}
				return true
			})
			err := conn.Restore(t.Context(), strings.NewReader("backup"), 6, nil)
			if errors.Is(err, ErrUnknownOutcome) != afterAll || errors.Is(err, refusal) == afterAll {
				t.Errorf("after the whole backup: %t: %v", afterAll, err)
			}
		})
	}
}

// restoringCluster answers a restore, first with Again, and describes the shard billing as the function does.
// It returns a connection, and the pieces that it has got.
func restoringCluster(t *testing.T, billing func() (state string, connected bool)) (*Conn, *[]string) {
	c := newFakeCluster(t, "n1")
	conn := c.connect()
	var pieces []string
	c.setHook(func(fc *fakeConn, f transport.Frame) bool {
		var control transport.Control
		var query transport.Query
		var q transport.RestoreWrite
		var body []byte
		switch {
		case f.Op == transport.OpControl && control.Decode(f.Payload) == nil && q.Decode(control.Body) == nil:
			pieces = append(pieces, string(q.Data))
			body = transport.RestoreReply{Again: len(pieces) == 1, Done: len(q.Data) == 0, Revision: 7}.AppendTo(nil)
		case f.Op == transport.OpQuery && query.Decode(f.Payload) == nil && query.Kind == transport.QueryShards:
			state, connected := billing()
			body = transport.Marshal(&transport.ShardList{Revision: 7, Nodes: []transport.PlacedNode{{Node: "n2", Connected: connected}},
				Shards: []transport.ShardInfo{{Name: "main", State: transport.ShardOpen}, {Group: 1, Name: "billing", State: state, Nodes: []string{"n2"}}}})
		default:
			return false
		}
		fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: body})
		return true
	})
	return conn, &pieces
}

func TestRestoreEndsWhenAllShardsAreOpen(t *testing.T) {
	for _, c := range []struct {
		later     string // the state after a minute
		connected bool
		took      time.Duration
		fault     string
	}{
		{transport.ShardOpen, true, time.Minute, ""},
		{transport.ShardRecovering, true, time.Minute, "ferry shard recover billing"},
		{transport.ShardOpen, false, restoredNodeWait, "its node n2 does not answer"},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			conn, pieces := restoringCluster(t, func() (string, bool) {
				if time.Since(began) < time.Minute {
					return transport.ShardStarting, c.connected
				}
				return c.later, c.connected
			})
			defer conn.Close()
			err := conn.Restore(t.Context(), strings.NewReader("backup"), 6, nil)
			if c.fault == "" {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, ErrUnknownOutcome)
				require.ErrorContains(t, err, c.fault)
			}
			require.Equal(t, c.took, time.Since(began).Truncate(time.Second))
			require.Equal(t, []string{"backup", "backup", ""}, *pieces)
		})
	}
}
