package raftio

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/transport"
)

// An entry stream carries the entries of a leader to a follower that keeps up. It replaces raft's
// pipeline, whose codec copies the data of each entry several times. Here the data is written
// from the entry, and read into memory of its exact size.
//
// The leader opens a raft connection and sends entryStreamByte, and the follower repeats it.
//
//	leader:   | frame with a streamRequest | data of its first entry | of its second | …
//	follower: | frame with a streamAnswer |
//
// The data is outside of the frame's checksum, as each entry has one in its extensions.
const (
	entryStreamByte = 0xE1 // raft numbers its requests from 0
	streamBuffer    = 16 << 10
	streamFrameMax  = 64 << 10
	streamDataMax   = 64 << 20 // of one request
	streamStep      = 1 << 20  // bytes that must pass within IOTimeout
)

// streamRequest is a raft.AppendEntriesRequest without the data of its entries.
type streamRequest struct {
	Protocol  uint32
	ID        []byte
	Addr      []byte
	Term      uint64
	PrevIndex uint64
	PrevTerm  uint64
	Commit    uint64
	Entries   []streamEntry
}

// streamEntry is a raft.Log with the size of its data in place of the data.
type streamEntry struct {
	Index         uint64
	Term          uint64
	Type          uint8
	AppendedNanos int64 // 0: unknown
	Extensions    []byte
	DataBytes     uint32
}

// streamAnswer has the fields of a raft.AppendEntriesResponse that raft reads in a pipeline.
// After an answer without success, raft repeats the request outside of the pipeline.
type streamAnswer struct {
	Term    uint64
	LastLog uint64
	Success bool
}

func streamFrame(payload []byte) []byte {
	return transport.AppendFrame(make([]byte, 0, transport.HeaderSize+len(payload)), transport.Frame{Payload: payload})
}

func readStreamFrame[T any](r io.Reader) (body T, err error) {
	f, err := transport.ReadFrame(r, nil, streamFrameMax)
	if err == nil {
		err = transport.Unmarshal(f.Payload, &body)
	}
	return body, err
}

func writeStreamRequest(w *bufio.Writer, req *raft.AppendEntriesRequest) error {
	q := streamRequest{
		Protocol: uint32(req.ProtocolVersion), ID: req.ID, Addr: req.Addr, Term: req.Term,
		PrevIndex: req.PrevLogEntry, PrevTerm: req.PrevLogTerm, Commit: req.LeaderCommitIndex,
	}
	for _, e := range req.Entries {
		x := streamEntry{Index: e.Index, Term: e.Term, Type: uint8(e.Type), Extensions: e.Extensions, DataBytes: uint32(len(e.Data))}
		if !e.AppendedAt.IsZero() {
			x.AppendedNanos = e.AppendedAt.UnixNano()
		}
		q.Entries = append(q.Entries, x)
	}
	if _, err := w.Write(streamFrame(transport.Marshal(&q))); err != nil {
		return err
	}
	for _, e := range req.Entries {
		if _, err := w.Write(e.Data); err != nil {
			return err
		}
	}
	return w.Flush()
}

func readStreamRequest(r io.Reader) (*raft.AppendEntriesRequest, error) {
	q, err := readStreamFrame[streamRequest](r)
	if err != nil {
		return nil, err
	}
	req := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersion(q.Protocol), ID: q.ID, Addr: q.Addr},
		Term:      q.Term, PrevLogEntry: q.PrevIndex, PrevLogTerm: q.PrevTerm, LeaderCommitIndex: q.Commit,
	}
	var total uint64
	for _, x := range q.Entries {
		if total += uint64(x.DataBytes); total > streamDataMax {
			return nil, fmt.Errorf("entries with more than %d bytes", streamDataMax)
		}
		e := &raft.Log{Index: x.Index, Term: x.Term, Type: raft.LogType(x.Type), Extensions: x.Extensions, Data: make([]byte, x.DataBytes)}
		if x.AppendedNanos != 0 {
			e.AppendedAt = time.Unix(0, x.AppendedNanos)
		}
		if _, err := io.ReadFull(r, e.Data); err != nil {
			return nil, err
		}
		req.Entries = append(req.Entries, e)
	}
	return req, nil
}

// streamingTransport is raft's network transport with entry streams as its pipelines.
type streamingTransport struct {
	*raft.NetworkTransport
	layer     raft.StreamLayer // dials the entry streams
	readAhead func() int64     // bytes of unanswered entries at which a follower stops reading
	rpcs      chan raft.RPC    // for raft: the requests of entry streams and of NetworkTransport
	closed    chan struct{}
	once      sync.Once
	running   sync.WaitGroup // the goroutine that forwards the latter
}

func newStreamingTransport(c raft.NetworkTransportConfig, readAhead func() int64) *streamingTransport {
	t := &streamingTransport{layer: c.Stream, readAhead: readAhead, rpcs: make(chan raft.RPC), closed: make(chan struct{})}
	c.Stream = streamAcceptor{c.Stream, t}
	t.NetworkTransport = raft.NewNetworkTransportWithConfig(&c)
	// Raft reads requests from one channel only, so those of NetworkTransport are forwarded to rpcs.
	t.running.Go(func() {
		for {
			select {
			case rpc := <-t.NetworkTransport.Consumer():
				t.toRaft(rpc)
			case <-t.closed:
				return
			}
		}
	})
	return t
}

// Consumer implements raft.Transport.
func (t *streamingTransport) Consumer() <-chan raft.RPC { return t.rpcs }

func (t *streamingTransport) toRaft(rpc raft.RPC) {
	select {
	case t.rpcs <- rpc:
	case <-t.closed:
	}
}

// Close implements raft.WithClose.
func (t *streamingTransport) Close() error {
	t.once.Do(func() { close(t.closed) })
	t.running.Wait()
	return t.NetworkTransport.Close()
}

// serve is the follower's side of an entry stream. It answers each request, in order.
func (t *streamingTransport) serve(conn net.Conn) error {
	if _, err := conn.Write([]byte{entryStreamByte}); err != nil {
		return err
	}
	in, answers := openInbox(conn, t.readAhead), make(chan raft.RPCResponse, 1)
	defer in.close()
	for {
		// The inbox joins waiting requests into one for raft. merged is their number, and the leader gets that
		// many copies of the answer.
		req, merged, err := in.take()
		if err != nil {
			return err
		}
		t.toRaft(raft.RPC{Command: req, RespChan: answers})
		var answer streamAnswer // stays a failure if raft returns an error
		select {
		case a := <-answers:
			if r, ok := a.Response.(*raft.AppendEntriesResponse); ok && a.Error == nil {
				answer = streamAnswer{r.Term, r.LastLog, r.Success}
			}
		case <-t.closed:
			return io.EOF
		}
		if _, err := conn.Write(bytes.Repeat(streamFrame(transport.Marshal(&answer)), merged)); err != nil {
			return err
		}
	}
}

// streamAcceptor finds the entry streams among the connections that raft accepts.
type streamAcceptor struct {
	raft.StreamLayer
	of *streamingTransport
}

func (a streamAcceptor) Accept() (net.Conn, error) {
	conn, err := a.StreamLayer.Accept()
	if err != nil {
		return nil, err
	}
	return &acceptedConn{Conn: conn, of: a.of}, nil
}

// acceptedConn serves an entry stream within raft's first Read. So raft's goroutine owns the
// connection, logs its error and closes it, like any other.
type acceptedConn struct {
	net.Conn
	of    *streamingTransport
	begun bool // the first byte was read, and has shown the kind of the connection
}

func (c *acceptedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 && !c.begun {
		c.begun = true
		if p[0] == entryStreamByte {
			return 0, c.of.serve(c.Conn)
		}
	}
	return n, err
}

// WriteTo implements io.WriterTo. It lets the receiver of a snapshot reach the connection under this one
// (connFinder in transfer.go).
func (c *acceptedConn) WriteTo(w io.Writer) (int64, error) { return io.Copy(w, c.Conn) }

// AppendEntries implements raft.Transport. Large entries get a stream of their own, because raft's
// transport copies them several times, and has one deadline for a request of any size.
func (t *streamingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if !slices.ContainsFunc(req.Entries, IsLarge) {
		return t.NetworkTransport.AppendEntries(id, to, req, resp)
	}
	stream, err := t.AppendEntriesPipeline(id, to)
	if err != nil {
		return err
	}
	defer stream.Close()
	if _, err := stream.AppendEntries(req, resp); err != nil {
		return err
	}
	return (<-stream.Consumer()).Error()
}

// AppendEntriesPipeline implements raft.Transport.
func (t *streamingTransport) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	conn, err := t.layer.Dial(to, IOTimeout)
	if err != nil {
		return nil, err
	}
	if err := beginEntryStream(conn); err != nil {
		conn.Close()
		return nil, err
	}
	s := &entryStream{
		conn: conn, out: bufio.NewWriterSize(steppedWriter{conn}, streamBuffer), closed: make(chan struct{}),
		sent: make(chan *streamCall, raftInFlightMax), answered: make(chan raft.AppendFuture, raftInFlightMax),
	}
	s.reader.Go(s.readAnswers)
	return s, nil
}

// beginEntryStream sends entryStreamByte, and returns nil if the follower repeats it.
func beginEntryStream(conn net.Conn) error {
	if err := conn.SetDeadline(time.Now().Add(raftDialTimeout)); err != nil {
		return err
	}
	b := []byte{entryStreamByte}
	if _, err := conn.Write(b); err != nil {
		return err
	}
	if _, err := io.ReadFull(conn, b); err != nil || b[0] == entryStreamByte {
		return err
	}
	return fmt.Errorf("the entry stream was answered with byte %#x", b[0])
}

// steppedWriter allows IOTimeout for each streamStep, so that a large entry passes a slow link.
type steppedWriter struct{ conn net.Conn }

func (w steppedWriter) Write(p []byte) (written int, _ error) {
	for step := range slices.Chunk(p, streamStep) {
		if err := w.conn.SetWriteDeadline(time.Now().Add(IOTimeout)); err != nil {
			return written, err
		}
		n, err := w.conn.Write(step)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// entryStream is the leader's side. It implements raft.AppendPipeline.
type entryStream struct {
	conn     net.Conn
	out      *bufio.Writer
	sent     chan *streamCall       // requests that wait for their answers, in order
	answered chan raft.AppendFuture // for raft, see Consumer
	closed   chan struct{}
	once     sync.Once
	reader   sync.WaitGroup // readAnswers
}

// streamCall is a request in an entry stream. It implements raft.AppendFuture.
type streamCall struct {
	began time.Time
	req   *raft.AppendEntriesRequest
	resp  *raft.AppendEntriesResponse
	err   error
}

// Error is valid once Consumer has returned the call. Raft does not wait for it.
func (c *streamCall) Error() error                          { return c.err }
func (c *streamCall) Start() time.Time                      { return c.began }
func (c *streamCall) Request() *raft.AppendEntriesRequest   { return c.req }
func (c *streamCall) Response() *raft.AppendEntriesResponse { return c.resp }

func (s *entryStream) Consumer() <-chan raft.AppendFuture { return s.answered }

func (s *entryStream) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	c := &streamCall{began: time.Now(), req: req, resp: resp}
	if err := writeStreamRequest(s.out, req); err != nil {
		return nil, err
	}
	select {
	case s.sent <- c:
		return c, nil
	case <-s.closed:
		return nil, raft.ErrPipelineShutdown
	}
}

// readAnswers pairs each answer with the oldest sent request, and passes it to raft. It ends with the first
// failure. Raft then takes no more answers, so the stream ends too: otherwise AppendEntries could block for
// ever, once the channel s.sent is full.
func (s *entryStream) readAnswers() {
	defer s.end()
	in := bufio.NewReader(s.conn)
	for {
		var c *streamCall
		select {
		case c = <-s.sent:
		case <-s.closed:
			return
		}
		var a streamAnswer
		if c.err = s.conn.SetReadDeadline(time.Now().Add(IOTimeout)); c.err == nil {
			a, c.err = readStreamFrame[streamAnswer](in)
		}
		if c.err == nil {
			*c.resp = raft.AppendEntriesResponse{Term: a.Term, LastLog: a.LastLog, Success: a.Success}
		}
		select {
		case s.answered <- c:
		case <-s.closed:
			return
		}
		if c.err != nil || !a.Success {
			return
		}
	}
}

func (s *entryStream) end() {
	s.once.Do(func() {
		close(s.closed)
		s.conn.Close()
	})
}

func (s *entryStream) Close() error {
	s.end()
	s.reader.Wait()
	return nil
}
