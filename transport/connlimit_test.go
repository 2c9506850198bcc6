package transport_test

import (
	"io"
	"net"
	"testing"

	. "github.com/ferrymq/ferrymq/transport"
)

// TestConnLimit: a connection above the limit closes the oldest one. Closed connections do
// not count.
func TestConnLimit(t *testing.T) {
	limit := NewConnLimit(2)
	var near, far [4]net.Conn
	add := func(i int) {
		var server net.Conn
		near[i], server = net.Pipe()
		far[i] = limit.Add(server)
	}
	ended := func(i int) bool {
		go far[i].Write([]byte{1}) // an open connection has something to read
		_, err := near[i].Read(make([]byte, 1))
		return err == io.EOF
	}
	add(0)
	add(1)
	check(t, far[0].Close())
	add(2)
	if ended(1) || ended(2) {
		t.Fatal("a connection was closed below the limit")
	}
	add(3)
	if !ended(1) || ended(2) || ended(3) {
		t.Fatal("the oldest was not the one that was closed")
	}
}

func TestConnLimitKeepsAnOldConnectionThatIsInUse(t *testing.T) {
	limit := NewConnLimit(2)
	client, server := net.Pipe()
	_, silent := net.Pipe()
	_, third := net.Pipe()
	used := limit.Add(server)
	limit.Add(silent)
	go client.Write([]byte{1, 2})
	_, err := used.Read(make([]byte, 1))
	check(t, err)
	limit.Add(third)
	_, err = used.Read(make([]byte, 1))
	check(t, err)
}
