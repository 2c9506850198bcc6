// Package ports chooses free ports for nodes that are killed and started again at the
// same addresses. It returns no port that is taken: not in this process, and not in
// other processes that use this package, such as tests of several packages.
package ports

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"syscall"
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
	taken = map[int]func(){} // by this process, each with the function that ends its reservation
)

// Free returns a port of 127.0.0.1 that is free for TCP and UDP, and its address.
func Free() (port int, address string, err error) {
	mu.Lock()
	defer mu.Unlock()
	var last error
	for range portTries {
		port := portMin + rand.IntN(portMax-portMin)
		if taken[port] != nil {
			continue
		}
		// Reserve it first: a probe would make another process fail that begins to listen on its port.
		var release func()
		if release, last = reserve(port); last != nil {
			continue
		}
		address := fmt.Sprintf("127.0.0.1:%d", port)
		if last = probe(address); last == nil {
			taken[port] = release
			return port, address, nil
		}
		release()
	}
	return 0, "", fmt.Errorf("no free port in %d tries: %w", portTries, last)
}

// Test is a part of testing.TB. The program imports this package, and must not import package testing.
type Test interface {
	Fatal(...any)
	Cleanup(func())
}

// ForTest returns the address of a free port, which is taken only until the test ends.
func ForTest(t Test) string {
	port, address, err := Free()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		mu.Lock()
		defer mu.Unlock()
		taken[port]()
		delete(taken, port)
	})
	return address
}

func probe(address string) error {
	// A child process that starts now would hold the sockets until its exec, after they are closed here.
	// On other systems package net takes this lock itself, so it cannot be held around its calls.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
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
