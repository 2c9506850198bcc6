package transport_test

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/internal/testkit/memnet"
	. "github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// port is a Mux that serves on host b of a network in memory.
type port struct {
	t     *testing.T
	net   *memnet.Network
	mux   *Mux
	ended chan error
}

func newPort(t *testing.T, opts MuxOptions) *port {
	t.Helper()
	n := memnet.NewNetwork()
	l, err := n.Host("b").Listen(":7700")
	check(t, err)
	p := &port{t: t, net: n, mux: NewMux(l, opts), ended: make(chan error, 1)}
	go func() { p.ended <- p.mux.Serve() }()
	return p
}

func (p *port) dial(first []byte) net.Conn {
	p.t.Helper()
	c, err := p.net.Host("a").Dial(p.t.Context(), "b:7700")
	check(p.t, err)
	p.t.Cleanup(func() { c.Close() })
	if len(first) > 0 {
		_, err = c.Write(first)
		check(p.t, err)
	}
	return c
}

func (p *port) close() {
	p.t.Helper()
	check(p.t, p.mux.Close())
	if err := <-p.ended; !errors.Is(err, ErrMuxClosed) {
		p.t.Fatal(err)
	}
}

// refusal reads an Error and the end of the stream.
func refusal(t *testing.T, c net.Conn) *Error {
	t.Helper()
	f, err := ReadFrame(c, nil, FrameMax)
	check(t, err)
	e := new(Error)
	check(t, e.Decode(f.Payload))
	if f.Op != OpError || f.Stream != 0 {
		t.Fatalf("%s on stream %d", f.Op, f.Stream)
	}
	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Fatalf("after the error: %v", err)
	}
	return e
}

func preface(k Kind) []byte { return AppendPreface(nil, Preface{Kind: k}) }

func TestMuxDispatchesByKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPort(t, MuxOptions{})
		for _, k := range []Kind{KindClient, KindPeer} {
			p.mux.Handle(k, func(c net.Conn, pre Preface) {
				defer c.Close()
				if _, err := io.Copy(c, io.MultiReader(strings.NewReader(pre.Kind.String()+":"), c)); err != nil {
					t.Error(err)
				}
			})
		}
		for _, k := range []Kind{KindClient, KindPeer} {
			c := p.dial(append(preface(k), "hello"...))
			got := make([]byte, len(k.String())+6)
			_, err := io.ReadFull(c, got)
			check(t, err)
			if string(got) != k.String()+":hello" {
				t.Fatalf("%q", got)
			}
			c.Close()
		}
		refused := p.dial(preface(KindRaft))
		if e := refusal(t, refused); e.Code != api.CodeShuttingDown || !e.Retryable {
			t.Fatal(e)
		}
		refused.Close()
		synctest.Wait()
		if a, b, c := p.mux.Counts(); a+b+c != 0 {
			t.Fatalf("%d, %d, %d connections left", a, b, c)
		}
		p.close()
	})
}

func TestMuxRefusesInvalidPrefaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPort(t, MuxOptions{})
		version := preface(KindClient)
		version[6] = 9
		sum := preface(KindClient)
		sum[31]++
		for name, test := range map[string]struct {
			first []byte
			want  api.Code
		}{
			"http":     {[]byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"), api.CodeHandshake},
			"garbage":  {bytes.Repeat([]byte{0xff}, 1000), api.CodeHandshake},
			"version":  {version, api.CodeVersion},
			"checksum": {sum, api.CodeMalformed},
		} {
			if e := refusal(t, p.dial(test.first)); e.Code != test.want || e.Message == "" {
				t.Errorf("%s: %v", name, e)
			}
		}
		half := p.dial(preface(KindClient)[:20])
		start := time.Now()
		if _, err := half.Read(make([]byte, 1)); err != io.EOF || time.Since(start) != 5*time.Second {
			t.Fatalf("half a preface: %v after %v", err, time.Since(start))
		}
		p.close()
	})
}

func TestMuxBoundsPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPort(t, MuxOptions{PendingMax: 3})
		served := make(chan net.Conn, 9)
		p.mux.Handle(KindClient, func(c net.Conn, _ Preface) {
			check(t, HandshakeDone(c))
			served <- c
		})
		var idle []net.Conn
		for range 5 {
			idle = append(idle, p.dial(nil))
			synctest.Wait()
		}
		for i, c := range idle {
			c.SetReadDeadline(time.Now().Add(time.Second))
			_, err := c.Read(make([]byte, 1))
			if i < 2 && err != io.EOF {
				t.Errorf("connection %d, one of the oldest: %v", i, err)
			}
			var timeout net.Error
			if i >= 2 && !errors.As(err, &timeout) {
				t.Errorf("connection %d: %v", i, err)
			}
		}
		_, err := idle[4].Write(preface(KindClient))
		check(t, err)
		c := <-served
		if pending, clients, _ := p.mux.Counts(); pending != 2 || clients != 1 {
			t.Fatalf("%d pending, %d clients", pending, clients)
		}
		c.Close()
		p.close()
	})
}

func TestMuxBoundsClientsNotNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPort(t, MuxOptions{ClientsMax: 2, NodesMax: 1})
		served := make(chan net.Conn, 9)
		for _, k := range []Kind{KindClient, KindPeer, KindRaft} {
			p.mux.Handle(k, func(c net.Conn, _ Preface) {
				if err := HandshakeDone(c); err != nil {
					Refuse(c, AsError(err))
					return
				}
				served <- c
			})
		}
		for range 2 {
			p.dial(preface(KindClient))
		}
		first := <-served
		<-served
		if e := refusal(t, p.dial(preface(KindClient))); e.Code != api.CodeLimit {
			t.Fatal(e)
		}
		p.dial(preface(KindPeer))
		<-served
		if e := refusal(t, p.dial(preface(KindRaft))); e.Code != api.CodeLimit {
			t.Fatal(e)
		}
		first.Close()
		p.dial(preface(KindClient))
		<-served
		p.close() // also closes the connections that the handlers have passed on
		if n := p.net.Conns(); n == 0 {
			t.Fatal("the dialled ends are still open here")
		}
	})
}

func TestMuxCloseWaitsForHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPort(t, MuxOptions{})
		in, out := make(chan struct{}), false
		p.mux.Handle(KindClient, func(c net.Conn, _ Preface) {
			close(in)
			if _, err := c.Read(make([]byte, 1)); err == nil {
				t.Error("read something")
			}
			time.Sleep(time.Second) // the handler needs a second to end
			out = true
		})
		p.dial(preface(KindClient))
		<-in
		p.close()
		if _, err := p.net.Host("a").Dial(t.Context(), "b:7700"); err == nil {
			t.Fatal("dialled a closed port")
		}
		if !out {
			t.Fatal("the handler still runs")
		}
	})
}

// TestConnectionsWithoutHandshakeDoNotBlockOthers: connections without a handshake do not
// count as clients or nodes. Even if there are many of them, a connection that completes
// its handshake is accepted.
func TestConnectionsWithoutHandshakeDoNotBlockOthers(t *testing.T) {
	for _, kind := range []Kind{KindClient, KindRaft} {
		synctest.Test(t, func(t *testing.T) {
			p := newPort(t, MuxOptions{PendingMax: 4, NodesMax: 2, ClientsMax: 2})
			done := make(chan error, 1)
			p.mux.Handle(kind, func(c net.Conn, _ Preface) {
				if _, err := io.ReadFull(c, make([]byte, 5)); err != nil {
					c.Close()
					return
				}
				done <- HandshakeDone(c)
			})
			for range 10 {
				p.dial(preface(kind))
			}
			for range 2 {
				p.dial(append(preface(kind), "proof"...))
				check(t, <-done)
			}
			if pending, clients, nodes := p.mux.Counts(); pending != 3 || clients+nodes != 2 {
				t.Fatalf("%d pending, %d clients, %d nodes", pending, clients, nodes)
			}
			p.dial(append(preface(kind), "proof"...))
			if err := AsError(<-done); err.Code != api.CodeLimit {
				t.Fatal(err)
			}
			p.close()
		})
	}
}

// TestManyAtOnce: if each handshake takes only a moment, more connections than the limit
// for pending handshakes are accepted.
func TestManyAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPort(t, MuxOptions{PendingMax: 4})
		const n = 100
		done := make(chan error, n)
		p.mux.Handle(KindClient, func(c net.Conn, _ Preface) {
			time.Sleep(10 * time.Millisecond)
			done <- HandshakeDone(c)
		})
		for range n {
			p.dial(preface(KindClient))
		}
		for range n {
			check(t, <-done)
		}
		if pending, clients, _ := p.mux.Counts(); pending != 0 || clients != n {
			t.Fatalf("%d pending, %d clients", pending, clients)
		}
		p.close()
	})
}

// TestRefusalsAreLoggedOnce: the log has one line for each cause and address, and a count
// later.
func TestRefusalsAreLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &logText{}
		refusals := NewLimitedLog(slog.New(slog.NewTextHandler(out, nil)))
		p := newPort(t, MuxOptions{Refusals: refusals})
		for range 250 {
			refusal(t, p.dial([]byte("GET / HTTP/1.1\r\n")))
		}
		time.Sleep(11 * time.Second)
		p.close()
		lines := strings.Split(strings.TrimSpace(out.take()), "\n")
		if len(lines) != 2 || strings.Contains(lines[0], "repeated") || !strings.Contains(lines[1], "repeated=249") {
			t.Fatalf("logged %q", lines)
		}
		if n := refusals.Totals()["unknown"]; n != 250 {
			t.Fatalf("%d were counted", n)
		}
		refusals.Close()
	})
}
