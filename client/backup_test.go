package client

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A new leader does not know the restore of the old one. ErrNotFound says that nothing was restored,
// which is certain only while the client still sends the backup.
func TestRestoreThatLosesItsLeader(t *testing.T) {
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
					fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeNotFound, "it has ended"))
				}
				return true
			})
			err := conn.Restore(t.Context(), strings.NewReader("backup"), 6, nil)
			if errors.Is(err, ErrUnknownOutcome) != afterAll || errors.Is(err, ErrNotFound) == afterAll {
				t.Errorf("after the whole backup: %t: %v", afterAll, err)
			}
		})
	}
}
