package broker

import (
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// wantError waits for an Error about the connection, and its end.
func (c *testClient) wantError(code api.Code) transport.Error {
	c.t.Helper()
	var e transport.Error
	f := c.nextOp(transport.OpError)
	if err := e.Decode(f.Payload); err != nil {
		c.t.Fatal(err)
	}
	if e.Code != code || f.Stream != 0 {
		c.t.Fatalf("error %v on stream %d (%s), want %v on 0", e.Code, f.Stream, e.Message, code)
	}
	c.wantEnd()
	return e
}

func (c *testClient) wantEnd() {
	c.t.Helper()
	timer := time.NewTimer(testWait)
	defer timer.Stop()
	for {
		select {
		case _, ok := <-c.frames:
			if !ok {
				return
			}
		case <-timer.C:
			c.t.Fatal("connection stays open")
		}
	}
}

func TestHandshake(t *testing.T) {
	good := transport.Hello{VersionMin: 1, VersionMax: 1}
	for _, tc := range []struct {
		name   string
		change func(*transport.Hello)
		code   api.Code
	}{
		{"newer client", func(h *transport.Hello) { h.VersionMin, h.VersionMax = 2, 3 }, api.CodeVersion},
		{"older client", func(h *transport.Hello) { h.VersionMin, h.VersionMax = 0, 0 }, api.CodeVersion},
		{"no version", func(h *transport.Hello) { h.VersionMin, h.VersionMax = 2, 1 }, api.CodeHandshake},
		{"tls", func(h *transport.Hello) { h.TLS = true }, api.CodeUnsupported},
		{"auth", func(h *transport.Hello) { h.Auth = "plain" }, api.CodeUnsupported},
		{"auth data", func(h *transport.Hello) { h.AuthData = []byte("x") }, api.CodeUnsupported},
		{"compression", func(h *transport.Hello) { h.Compression = "zstd" }, api.CodeUnsupported},
		{"tiny frames", func(h *transport.Hello) { h.FrameMax = 1000 }, api.CodeLimit},
		{"long name", func(h *transport.Hello) { h.Name = string(make([]byte, transport.HelloFrameMax)) }, api.CodeTooLarge},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := connectTo(t, startBroker(t, "a", newLeading(t, "a"), nil))
			h := good
			tc.change(&h)
			c.send(transport.OpHello, h)
			c.wantError(tc.code)
		})
	}
	t.Run("good", func(t *testing.T) {
		c := connectTo(t, startBroker(t, "a", newLeading(t, "a"), nil))
		h := good
		h.VersionMax, h.HeartbeatMs = 9, 700
		c.send(transport.OpHello, h)
		var ok transport.HelloOK
		if err := ok.Decode(c.nextOp(transport.OpHelloOK).Payload); err != nil {
			t.Fatal(err)
		}
		if ok.Version != 1 || ok.Node != "a" || ok.HeartbeatMs != 700 || ok.FrameMax != transport.FrameMax ||
			len(ok.Groups) != 1 || ok.Groups[0].Leader != "a" || len(ok.Nodes) != 2 || ok.MachineVersion != api.VersionServed {
			t.Fatalf("%+v", ok)
		}
		s := c.send(transport.OpPing, nil)
		if f := c.nextOp(transport.OpPong); f.Stream != s {
			t.Fatalf("pong on stream %d, ping on %d", f.Stream, s)
		}
	})
	t.Run("something else first", func(t *testing.T) {
		c := connectTo(t, startBroker(t, "a", newLeading(t, "a"), nil))
		c.send(transport.OpPing, nil)
		c.wantError(api.CodeHandshake)
	})
	t.Run("another cluster", func(t *testing.T) {
		b := startBroker(t, "a", newLeading(t, "a"), nil)
		ours, theirs := net.Pipe()
		done := make(chan struct{})
		go func() {
			defer close(done)
			b.Serve(theirs, transport.Preface{Kind: transport.KindClient, ClusterID: [16]byte{9}})
		}()
		c := newTestClient(t, ours)
		c.wantError(api.CodeHandshake)
		c.close()
		<-done
	})
}

// TestConnectionsMax: a connection above the limit is refused with an error. When another
// one is closed, there is room again.
func TestConnectionsMax(t *testing.T) {
	b := startBroker(t, "a", newLeading(t, "a"), nil, func(o *Options) { o.ConnectionsMax = 2 })
	first := connectTo(t, b)
	first.hello()
	connectTo(t, b).hello()
	connectTo(t, b) // a connection without a Hello does not count
	third := connectTo(t, b)
	third.send(transport.OpHello, transport.Hello{VersionMin: 1, VersionMax: 1, Client: "test"})
	third.wantError(api.CodeLimit)
	first.close()
	waitFor(t, "room", func() bool {
		b.conns.mu.Lock()
		defer b.conns.mu.Unlock()
		return b.conns.helloCount == 1
	})
	connectTo(t, b).hello()
}

// raw sends a frame whose payload may be anything.
func raw(op transport.Op, payload []byte) func(*testClient) {
	return func(c *testClient) {
		if err := c.c.TrySend(transport.Frame{Op: op, Stream: 99, Payload: payload}); err != nil {
			c.t.Error(err)
		}
	}
}

// TestBadBytes: a connection with invalid data is closed with the reason, and others
// continue.
func TestBadBytes(t *testing.T) {
	b := startBroker(t, "a", newLeading(t, "a"), nil)
	other := attached(t, b, 200)
	other.create("q")
	bytes := func(p []byte) func(*testClient) {
		return func(c *testClient) {
			go func() { _, _ = c.c.NetConn().Write(p) }() // the other side may close in the middle
		}
	}
	var id byte
	for _, tc := range []struct {
		name string
		do   func(*testClient)
		code api.Code
	}{
		{"garbage", bytes([]byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n")), api.CodeTooLarge},
		{"wrong checksum", bytes(flip(transport.AppendFrame(nil, transport.Frame{Op: transport.OpPing, Payload: []byte{1}}))), api.CodeMalformed},
		{"second hello", func(c *testClient) { c.send(transport.OpHello, transport.Hello{VersionMin: 1, VersionMax: 1}) }, api.CodeHandshake},
		{"op of a server", raw(transport.OpEvents, nil), api.CodeMalformed},
		{"op of a node", raw(transport.OpPeerSubmit, nil), api.CodeMalformed},
		{"empty publish", raw(transport.OpPublish, nil), api.CodeMalformed},
		{"no msgpack", raw(transport.OpSettle, []byte{0xc1}), api.CodeMalformed},
		{"array that lies", raw(transport.OpSettle, []byte{0x92, 0x95, 1, 1, 0, 0xc2, 0, 0xdd, 0xff, 0xff, 0xff, 0xff}), api.CodeMalformed},
	} {
		t.Run(tc.name, func(t *testing.T) {
			id++
			c := attached(t, b, id)
			tc.do(c)
			if e := c.wantError(tc.code); e.Message == "" {
				t.Fatal("does not say what was wrong")
			}
			other.wantCode(other.publish("q", "still here"), api.CodeOK)
		})
	}
	t.Run("op of a newer client", func(t *testing.T) {
		id++
		c := attached(t, b, id)
		raw(transport.Op(60), nil)(c)
		f := c.nextOp(transport.OpError)
		var e transport.Error
		if err := e.Decode(f.Payload); err != nil || e.Code != api.CodeUnsupported || f.Stream != 99 {
			t.Fatalf("%+v on stream %d, %v", e, f.Stream, err)
		}
		c.create("q2")
	})
}

// TestBadRequests: an invalid request is refused, and its connection stays open.
func TestBadRequests(t *testing.T) {
	b := startBroker(t, "a", newLeading(t, "a"), nil)
	attached(t, b, 200).create("q")
	good := publishOf(transport.OpHeader{Handle: 1, Number: 1}, "q", "x")
	broken := good
	broken.Records = append([]byte(nil), good.Records...)
	broken.Records[len(broken.Records)-1]++
	var id byte
	for _, tc := range []struct {
		name string
		op   transport.Op
		m    payload
		code api.Code
	}{
		{"unknown handle", transport.OpPublish, publishOf(transport.OpHeader{Handle: 5, Number: 1}, "q", "x"), api.CodeInvalid},
		{"broken record", transport.OpPublish, broken, api.CodeInvalid},
		{"no records", transport.OpPublish, transport.Publish{OpHeader: good.OpHeader, Queue: "q"}, api.CodeInvalid},
		{"unknown queue", transport.OpPublish, publishOf(transport.OpHeader{Handle: 1, Number: 1}, "none", "x"), api.CodeNotFound},
		{"empty settle", transport.OpSettle, transport.Settle{OpHeader: good.OpHeader}, api.CodeInvalid},
		{"delay", transport.OpSettle, transport.Settle{OpHeader: good.OpHeader, Items: []api.SettleItem{{Action: api.ActionNack, DelayMs: 86_400_001}}}, api.CodeInvalid},
		{"error that is no text", transport.OpSettle, transport.Settle{OpHeader: good.OpHeader, Items: []api.SettleItem{{Action: api.ActionReject, Error: "caf\xe9"}}}, api.CodeInvalid},
		{"commit of an error that is no text", transport.OpCommit, transport.Commit{OpHeader: good.OpHeader, Settles: []api.SettleItem{{Action: api.ActionNack, Reason: api.ReasonMessage, Error: "caf\xe9"}}}, api.CodeInvalid},
		{"empty commit", transport.OpCommit, transport.Commit{OpHeader: good.OpHeader}, api.CodeInvalid},
		{"commit of a broken record", transport.OpCommit, transport.Commit{OpHeader: good.OpHeader, Publishes: []transport.CommitPublish{{Queue: "q", Count: 1, Records: broken.Records}}}, api.CodeInvalid},
		{"commit without action", transport.OpCommit, transport.Commit{OpHeader: good.OpHeader, Settles: []api.SettleItem{{}}}, api.CodeInvalid},
		{"commit of too much", transport.OpCommit, transport.Commit{OpHeader: good.OpHeader, Settles: make([]api.SettleItem, 1000), Publishes: []transport.CommitPublish{{Queue: "q", Count: 1, Records: good.Records}}}, api.CodeTooLarge},
		{"request without deadline", transport.OpRequest, transport.Request{OpHeader: good.OpHeader, Queue: "q", Records: good.Records}, api.CodeInvalid},
		{"request that is broken", transport.OpRequest, transport.Request{OpHeader: good.OpHeader, Queue: "q", Records: broken.Records}, api.CodeInvalid},
		{"large answer", transport.OpReply, transport.Reply{OpHeader: good.OpHeader, Records: publishOf(good.OpHeader, "q", strings.Repeat("x", 64<<10+1)).Records}, api.CodeTooLarge},
		{"await of an unknown handle", transport.OpAwait, transport.Await{Handle: 5}, api.CodeInvalid},
		{"empty amend", transport.OpAmend, transport.Amend{OpHeader: good.OpHeader, Queue: "q", Action: api.AmendDelete}, api.CodeInvalid},
		{"amend without action", transport.OpAmend, transport.Amend{OpHeader: good.OpHeader, Queue: "q", Items: make([]api.AmendItem, 1)}, api.CodeInvalid},
		{"edit without a record", transport.OpAmend, transport.Amend{OpHeader: good.OpHeader, Queue: "q", Action: api.AmendEdit, Items: make([]api.AmendItem, 1)}, api.CodeInvalid},
		{"long group", transport.OpGroupResume, transport.GroupResume{OpHeader: good.OpHeader, Queue: "q", GroupKey: string(make([]byte, 300))}, api.CodeInvalid},
		{"group that is no text", transport.OpGroupResume, transport.GroupResume{OpHeader: good.OpHeader, Queue: "q", GroupKey: "caf\xe9"}, api.CodeInvalid},
		{"long filter", transport.OpSubscribe, transport.Subscribe{OpHeader: good.OpHeader, Topic: "t", Queue: "s", Filter: string(make([]byte, 300))}, api.CodeInvalid},
		{"no action", transport.OpSettle, transport.Settle{OpHeader: good.OpHeader, Items: []api.SettleItem{{Action: 9}}}, api.CodeInvalid},
		{"unknown group", transport.OpOpen, transport.Open{Group: 7}, api.CodeNotFound},
		{"tokens mixed up", transport.OpAttach, transport.Attach{Handle: 1, Session: sessionID(1), Epoch: 1, Tokens: []uint64{2, 1}}, api.CodeInvalid},
		{"handle of another session", transport.OpAttach, transport.Attach{Handle: 1, Session: sessionID(77), Epoch: 1}, api.CodeInvalid},
		{"name too long", transport.OpQueueCreate, transport.QueueCreate{OpHeader: good.OpHeader, Queue: string(make([]byte, 300))}, api.CodeInvalid},
	} {
		t.Run(tc.name, func(t *testing.T) {
			id++
			c := attached(t, b, id)
			r := c.result(c.send(tc.op, tc.m))
			code := r.Code
			if len(r.Items) > 0 {
				code = r.Items[0].Code
			}
			if code != tc.code {
				t.Fatalf("%v (%s), want %v", code, r.Detail, tc.code)
			}
			c.send(transport.OpPing, nil)
			c.nextOp(transport.OpPong)
		})
	}
}

func flip(b []byte) []byte {
	b[len(b)-1] ^= 1
	return b
}

func TestSilentConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startBroker(t, "a", newLeading(t, "a"), nil)
		began := time.Now()
		ended := make(chan error, 1000)
		for range 1000 {
			ours, theirs := net.Pipe()
			go b.Serve(theirs, transport.Preface{Kind: transport.KindClient})
			go func() {
				f, err := transport.ReadFrame(ours, nil, transport.FrameMax)
				var e transport.Error
				if err == nil {
					err = e.Decode(f.Payload)
				}
				if err == nil && e.Code != api.CodeHandshake {
					err = &e
				}
				ended <- errors.Join(err, ours.Close())
			}()
		}
		for range 1000 {
			if err := <-ended; err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(began); took < 5*time.Second || took > 7*time.Second {
			t.Fatalf("closed after %v", took)
		}
	})
}

func TestSilentAfterHello(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startBroker(t, "a", newLeading(t, "a"), nil)
		ours, theirs := net.Pipe()
		done := make(chan struct{})
		go func() {
			defer close(done)
			b.Serve(theirs, transport.Preface{Kind: transport.KindClient})
		}()
		h := transport.Hello{VersionMin: 1, VersionMax: 1, HeartbeatMs: 1000}
		began := time.Now()
		go func() {
			_ = transportWrite(ours, transport.Frame{Op: transport.OpHello, Payload: h.AppendTo(nil)})
			for { // reads everything and sends nothing
				if _, err := transport.ReadFrame(ours, nil, transport.FrameMax); err != nil {
					return
				}
			}
		}()
		<-done
		if took := time.Since(began); took < 3*time.Second || took > 6*time.Second {
			t.Fatalf("closed after %v, want about 3 heartbeats", took)
		}
		if err := ours.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

func transportWrite(nc net.Conn, f transport.Frame) error {
	_, err := nc.Write(transport.AppendFrame(nil, f))
	return err
}
