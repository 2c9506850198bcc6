//go:build !linux

package ports

import (
	"fmt"
	"net"
)

// reserve reserves a port among processes, by holding a UDP port above the range.
func reserve(port int) (release func(), err error) {
	l, err := net.ListenPacket("udp", fmt.Sprintf("127.0.0.1:%d", port-portMin+portMax))
	return func() { _ = l.Close() }, err
}
