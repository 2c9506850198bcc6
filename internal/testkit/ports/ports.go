// Package ports chooses free ports for nodes that are killed and started again at the
// same addresses. It returns no port twice: not in this process and, on Linux, not in
// other processes that use this package, such as tests of several packages.
package ports

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// Ports are below the range that the kernel uses for outgoing connections: otherwise a
// connection could take the port of a node that is down for a moment.
const (
	portMin   = 20_000
	portMax   = 32_000
	portTries = 1_000
)

var (
	mu    sync.Mutex
	taken = map[int]bool{} // by this process
)

// Free returns a port of 127.0.0.1 that is free for TCP and UDP, and its address.
func Free() (port int, address string, err error) {
	mu.Lock()
	defer mu.Unlock()
	var last error
	for range portTries {
		port := portMin + rand.IntN(portMax-portMin)
		if taken[port] {
			continue
		}
		address := fmt.Sprintf("127.0.0.1:%d", port)
		if last = errors.Join(probe(address), reserve(port)); last == nil {
			taken[port] = true
			return port, address, nil
		}
	}
	return 0, "", fmt.Errorf("no free port in %d tries: %w", portTries, last)
}

func probe(address string) error {
	tcp, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	udp, err := net.ListenPacket("udp", address)
	if err != nil {
		return errors.Join(err, tcp.Close())
	}
	return errors.Join(tcp.Close(), udp.Close())
}
