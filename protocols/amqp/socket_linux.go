package amqp

import (
	"net"
	"syscall"
	"unsafe"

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

// directWriter writes to a socket without waiting. One goroutine uses it. It may be nil, and then writes nothing.
type directWriter struct {
	socket  syscall.RawConn
	call    func(fd uintptr) bool // writev, which as a method value would be allocated for each write
	vectors []unix.Iovec
	written int
}

// newDirectWriter returns nil unless nc is an open socket.
func newDirectWriter(nc net.Conn) *directWriter {
	socket, ok := nc.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil
	}
	w := &directWriter{socket: raw}
	w.call = w.writev
	return w
}

// write writes as much as the socket takes now. It leaves errors to the ordinary write that follows.
func (w *directWriter) write(parts ...[]byte) (written int) {
	if w == nil {
		return 0
	}
	for _, part := range parts {
		v := unix.Iovec{Base: unsafe.SliceData(part)}
		v.SetLen(len(part))
		w.vectors = append(w.vectors, v)
	}
	_ = w.socket.Write(w.call)
	clear(w.vectors)
	written, w.written, w.vectors = w.written, 0, w.vectors[:0]
	return written
}

// writev cannot block, so it is hidden from Go's scheduler, which would wake another thread for a longer call.
func (w *directWriter) writev(fd uintptr) (done bool) {
	if n, _, errno := unix.RawSyscall(unix.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&w.vectors[0])), uintptr(len(w.vectors))); errno == 0 {
		w.written = int(n)
	}
	return true
}
