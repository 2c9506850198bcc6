//go:build !linux

package amqp

import "net"

// hasDeparted returns false, because only reading would show the end of the socket.
func hasDeparted(net.Conn) bool { return false }

// directWriter writes nothing, so all writes are ordinary ones.
type directWriter struct{}

func newDirectWriter(net.Conn) *directWriter { return nil }

func (*directWriter) write(...[]byte) int { return 0 }
