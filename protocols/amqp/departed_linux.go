package amqp

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// hasDeparted reports whether the client has closed its socket, also behind bytes that are not read yet.
func hasDeparted(nc net.Conn) (departed bool) {
	if socket, ok := nc.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { // if it is closed, the connection is ending
				n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
				departed = n > 0
			})
		}
	}
	return departed
}
