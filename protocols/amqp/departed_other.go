//go:build !linux

package amqp

import "net"

// hasDeparted returns false, because only reading would show the end of the socket.
func hasDeparted(net.Conn) bool { return false }
