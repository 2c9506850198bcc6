package amqp

import (
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// departedPipe is a pipe in memory, with the state of a real socket.
type departedPipe struct {
	net.Conn
	state *os.File
}

func (p departedPipe) SyscallConn() (syscall.RawConn, error) { return p.state.SyscallConn() }

func TestDepartedPublishersAreDisplacedFirst(t *testing.T) {
	withScene(t, 2, func(s *scene) {
		s.block(s.connect(noHeartbeats), "low on disk", "older")
		older := s.options
		s.block(s.connect(noHeartbeats), "low on disk", "departed")
		for i, c := range s.port.blocked.oldestFirst() {
			ends, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
			require.NoError(s, err)
			ours, theirs := os.NewFile(uintptr(ends[0]), ""), os.NewFile(uintptr(ends[1]), "")
			defer ours.Close()
			defer theirs.Close()
			_, err = theirs.WriteString("unread")
			require.NoError(s, err)
			c.socket.Conn = (departedPipe{c.socket.Conn, ours})
			if i == 1 {
				require.NoError(s, syscall.Shutdown(ends[1], syscall.SHUT_WR))
			}
		}
		s.connect(usual)
		require.Equal(s, 1, s.displaced("true"))
		older.blocked("")
		require.Contains(s, s.happened(), "publish older x")
	})
}
