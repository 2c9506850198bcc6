package raftio

import (
	"net"
	"sync"
	"testing"
	"time"
)

// A connection that arrives while the layer is being closed is closed, too. Otherwise the
// node would wait for it forever.
func TestStreamLayerClosesLateConnections(t *testing.T) {
	for i := range 20_000 {
		s := NewStreamLayer("server", nil)
		var deliver sync.WaitGroup
		_, far := net.Pipe()
		deliver.Go(func() { s.Deliver(far) })
		if i%2 == 0 {
			time.Sleep(time.Microsecond)
		}
		s.Close()
		deliver.Wait()
		done := make(chan struct{})
		go func() {
			defer close(done)
			s.Wait()
		}()
		select {
		case <-done:
		case <-time.After(time.Minute):
			t.Fatalf("round %d: a connection was not closed", i)
		}
	}
}

func TestStreamLayerClosesUnacceptedConnections(t *testing.T) {
	layer := NewStreamLayer("a-00000001@a:1", nil)
	var conns []net.Conn
	for range acceptedMax + 3 {
		here, there := net.Pipe()
		conns = append(conns, there)
		layer.Deliver(here)
	}
	if err := layer.Close(); err != nil {
		t.Fatal(err)
	}
	layer.Wait()
	for i, c := range conns {
		if _, err := c.Read(make([]byte, 1)); err == nil {
			t.Errorf("connection %d is open", i)
		}
	}
	if _, err := layer.Accept(); err == nil {
		t.Error("accepts after Close")
	}
}
