package command

import (
	"encoding/binary"
	"hash/crc32"
	"sync"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// codec turns commands into the bytes of the log, and back. It writes the fields of a command or reads
// them, each as one msgpack value, in the order in which its methods are called. So each command lists
// its fields once, in its method fields. For example,
// f.text(&x.Queue) appends x.Queue if f writes, and sets it if f reads.
//
// A reader limits no length beyond the entry's own: every command that was written from a client's
// request must be readable. The state machine refuses fields that are too long.
type codec struct {
	reads   bool    // true: it reads from in; false: it writes to out
	version Version // decides which fields there are, see setVersion
	out     []byte  // written so far
	in      wire.Cursor
	at      []int // offset of each field that the method binary has read; Commit.Decode returns them
}

// codecs is a pool of codecs. A codec that is passed to a method of the interface Command escapes to the
// heap, and would otherwise be allocated for each command.
var codecs = sync.Pool{New: func() any { return new(codec) }}

// run calls the fields method of a command whose type is only known at run time, and
// returns the codec after it.
func (f codec) run(c Command) codec {
	shared := codecs.Get().(*codec)
	*shared = f
	c.fields(shared)
	f = *shared
	*shared = codec{} // so that the pool does not keep the buffers
	codecs.Put(shared)
	return f
}

// Append appends a command as one msgpack binary: its kind, then its fields.
func Append(dst []byte, c Command) []byte {
	switch c := c.(type) {
	case *Publish:
		return appendPublish(dst, c)
	case *Route:
		return appendRoute(dst, c)
	}
	f := codec{out: append(dst, byte(c.Kind()))}.run(c)
	return addLength(f.out, len(dst), 0) // 0: no further bytes follow
}

// appendPublish encodes the publish without its records, inserts the length, and only then appends the
// records. They are large, and addLength would copy them a second time.
func appendPublish(dst []byte, x *Publish) []byte {
	from := len(dst)
	f := codec{out: append(dst, byte(KindPublish))}
	head := Publish{OpHeader: x.OpHeader, Stop: x.Stop, Queue: x.Queue, Count: x.Count}
	head.fields(&f)
	return append(addLength(f.out, from, len(x.Records)), x.Records...)
}

// addLength inserts the head of a msgpack binary before its content, dst[from:]. The length in the head
// includes more bytes, which the caller will append.
func addLength(dst []byte, from, more int) []byte {
	n := len(dst) - from
	var head [5]byte // the longest head: a type byte and a length of 32 bits
	h := wire.AppendBytesLen(head[:0], n+more)
	// Grow dst, shift the content to the right, and put the head into the gap.
	dst = append(dst, h...)
	copy(dst[from+len(h):], dst[from:from+n])
	copy(dst[from:], h)
	return dst
}

// Decode reads the content of a command's binary, whose first byte is the kind. Records and other binaries
// alias it. A caller that knows the kind of a publish, settle or commit can use the Decode method of that
// type instead, which fills a struct that the caller already has.
func Decode(content []byte) (Command, error) {
	if len(content) == 0 || int(content[0]) >= len(table) || table[content[0]].new == nil {
		return nil, ErrKind
	}
	x := table[content[0]].new()
	f := codec{reads: true, in: wire.NewCursor(content[1:])}.run(x)
	if err := f.in.Done(); err != nil {
		return nil, err
	}
	return x, nil
}

// Decode reads the content of a publish's binary.
func (x *Publish) Decode(content []byte) error {
	f := codec{reads: true, in: wire.NewCursor(content[1:])}
	x.fields(&f)
	return f.in.Done()
}

// Decode reads the content of a settle's binary into the memory of the items.
func (x *Settle) Decode(content []byte) error {
	f := codec{reads: true, in: wire.NewCursor(content[1:])}
	x.fields(&f)
	return f.in.Done()
}

// Decode reads the content of a commit's binary. It returns where the records of each
// publish begin in the content.
func (x *Commit) Decode(content []byte) (recordsAt []int, err error) {
	f := codec{reads: true, in: wire.NewCursor(content[1:])}
	x.fields(&f)
	for i := range f.at {
		f.at[i]++ // behind the kind
	}
	return f.at, f.in.Done()
}

func (f *codec) uint(v *uint64) {
	if f.reads {
		*v = f.in.Uint()
	} else {
		f.out = wire.AppendUint(f.out, *v)
	}
}

func (f *codec) uint32(v *uint32) {
	if f.reads {
		*v = f.in.Uint32()
	} else {
		f.out = wire.AppendUint(f.out, uint64(*v))
	}
}

func (f *codec) int(v *int64) {
	if f.reads {
		*v = f.in.Int()
	} else {
		f.out = wire.AppendInt(f.out, *v)
	}
}

func (f *codec) int32(v *int32) {
	if f.reads {
		*v = f.in.Int32()
	} else {
		f.out = wire.AppendInt(f.out, int64(*v))
	}
}

func (f *codec) bool(v *bool) {
	if f.reads {
		*v = f.in.Bool()
	} else {
		f.out = wire.AppendBool(f.out, *v)
	}
}

// nextIsTrue reports whether the next value is the boolean true. It reads from a copy of the cursor.
func nextIsTrue(ahead wire.Cursor) bool {
	const encodedTrue = "\xc3"
	return string(ahead.Raw(1)) == encodedTrue
}

func (f *codec) text(v *string) {
	if f.reads {
		*v = f.in.String()
	} else {
		f.out = wire.AppendString(f.out, *v)
	}
}

// fixed writes or reads bytes of a known length.
func (f *codec) fixed(v []byte) {
	if f.reads {
		f.in.Fixed(v)
	} else {
		f.out = wire.AppendBytes(f.out, v)
	}
}

// binary writes or reads bytes with their length before them. Bytes that are read alias the
// input.
func (f *codec) binary(v *[]byte) {
	if f.reads {
		*v = f.in.Bytes()
		f.at = append(f.at, f.in.Offset()-len(*v))
	} else {
		f.out = wire.AppendBytes(f.out, *v)
	}
}

// rest writes or reads the end of the command, without a length.
func (f *codec) rest(v *[]byte) {
	if f.reads {
		*v = f.in.Rest()
	} else {
		f.out = append(f.out, *v...)
	}
}

// numbers writes or reads a list of numbers, each of which takes at least one byte.
func (f *codec) numbers(v *[]uint64) {
	for i := range resize(f, v, 1) {
		f.uint(&(*v)[i])
	}
}

func (f *codec) versionField(v *Version) {
	if f.reads {
		*v = Version(f.in.Uint16())
	} else {
		f.out = wire.AppendUint(f.out, uint64(*v))
	}
}

// small writes or reads a number of one byte.
func small[T ~uint8](f *codec, v *T) {
	if f.reads {
		*v = T(f.in.Uint8())
	} else {
		f.out = wire.AppendUint(f.out, uint64(*v))
	}
}

// resize writes the length of a list, or reads it and allocates the elements. It returns the length.
// least is the smallest number of bytes of an encoded element, so that a wrong length never makes a
// reader allocate more than its input justifies.
func resize[T any](f *codec, v *[]T, least int) int {
	if !f.reads {
		f.out = wire.AppendArrayLen(f.out, len(*v))
		return len(*v)
	}
	n := f.in.ArrayLen(f.in.Left() / least)
	if n > 0 {
		*v = make([]T, n)
	}
	return n
}

// session writes or reads a session's ID and the number of the connection that the command
// came over: 16 bytes, or 20.
func (f *codec) session(id *api.SessionID, connection *uint32) {
	if f.reads {
		*connection = readSession(&f.in, id)
	} else {
		f.out = appendSession(f.out, id, *connection)
	}
	f.setVersion(*connection)
}

// setVersion infers the version of a command from its connection number, which is 0 if the session was
// attached in version 1. A command does not name its version otherwise. Fields that version 2 has added are
// written and read only if there is a connection number.
func (f *codec) setVersion(connection uint32) {
	f.version = VersionFirst
	if connection != 0 {
		f.version = VersionConnections
	}
}

// appendSession appends the ID as one binary, with the 4 bytes of the connection number unless that is 0.
func appendSession(dst []byte, id *api.SessionID, connection uint32) []byte {
	if connection == 0 {
		return wire.AppendBytes(dst, id[:])
	}
	dst = wire.AppendBytesLen(dst, len(id)+4)
	return binary.BigEndian.AppendUint32(append(dst, id[:]...), connection)
}

func readSession(c *wire.Cursor, id *api.SessionID) (connection uint32) {
	at := c.Offset()
	b := c.BytesMax(len(id) + 4)
	if c.Err() != nil {
		return 0
	}
	if len(b) == len(id)+4 {
		connection = binary.BigEndian.Uint32(b[len(id):])
	}
	// Only two forms are valid: the ID alone, and the ID with a connection number other than 0.
	if len(b) != len(id) && connection == 0 {
		c.Fail(at, wire.ErrTruncated, "session")
		return 0
	}
	copy(id[:], b)
	return connection
}

// header writes or reads the first fields of every numbered operation.
func (f *codec) header(h *OpHeader) {
	f.numbering(h)
	f.bool(&h.Ordered)
	f.uint(&h.Predecessor)
}

// orderOrStop writes or reads one value that is either the boolean Ordered or, for a chained publish,
// the small number Stop. A reader tells them apart by the first byte. So a publish that is not chained
// has the same bytes as before chains existed. (A chained publish is not stored behind a refused
// predecessor, see api.Stop.)
func (f *codec) orderOrStop(ordered *bool, stop *api.Stop) {
	if f.reads {
		ahead := f.in
		*ordered, *stop = false, api.StopNever
		// StopBusy is the largest Stop, and the bytes of both booleans are far above it.
		if next := ahead.Raw(1); len(next) == 1 && api.Stop(next[0]) <= api.StopBusy {
			*stop = api.Stop(next[0]) // a small number is its own byte
		}
	}
	if *stop == api.StopNever {
		f.bool(ordered)
	} else {
		small(f, stop)
	}
}

// numbering writes or reads a header up to AnsweredThrough. Publishes and settles are most of the
// traffic, so for speed numbering and settles do not call a method for each field.
func (f *codec) numbering(h *OpHeader) {
	if f.reads {
		c := &f.in
		h.Connection = readSession(c, &h.Session)
		f.setVersion(h.Connection)
		h.Epoch = c.Uint()
		h.Number = c.Uint()
		h.AnsweredThrough = c.Uint()
		return
	}
	f.setVersion(h.Connection)
	dst := appendSession(f.out, &h.Session, h.Connection)
	dst = wire.AppendUint(dst, h.Epoch)
	dst = wire.AppendUint(dst, h.Number)
	f.out = wire.AppendUint(dst, h.AnsweredThrough)
}

const settleLeast = 7 // bytes of the shortest item

// settles writes or reads the items of a settle. A reader reuses the memory of *items.
func (f *codec) settles(items *[]api.SettleItem) {
	if !f.reads {
		dst := wire.AppendArrayLen(f.out, len(*items))
		for i := range *items {
			it := &(*items)[i]
			dst = wire.AppendUint(dst, it.Incarnation)
			dst = wire.AppendUint(dst, it.Place)
			dst = wire.AppendUint(dst, it.Token)
			dst = wire.AppendUint(dst, uint64(it.Action))
			dst = wire.AppendUint(dst, uint64(it.Reason))
			dst = wire.AppendUint(dst, uint64(it.DelayMs))
			dst = wire.AppendString(dst, it.Error)
		}
		f.out = dst
		return
	}
	c, list := &f.in, (*items)[:0]
	for range c.ArrayLen(c.Left() / settleLeast) {
		list = append(list, api.SettleItem{
			Incarnation: c.Uint(), Place: c.Uint(), Token: c.Uint(),
			Action: api.Action(c.Uint8()), Reason: api.Reason(c.Uint8()),
			DelayMs: c.Uint32(), Error: c.String(),
		})
		if c.Err() != nil {
			break
		}
	}
	*items = list
}

// creation writes or reads the two optional last fields of a command that creates something. They are
// written only up to the last one that is set, and not at all in version 1.
func (f *codec) creation(ifMissing *bool, d *api.Durability) {
	switch {
	case f.version < VersionConnections: // neither field exists
		if f.reads {
			*ifMissing, *d = false, api.DurabilityDisk
		}
	case f.reads: // a missing field has its default: false, or DurabilityDisk
		*ifMissing, *d = f.in.Left() > 0 && f.in.Bool(), api.DurabilityDisk
		if f.in.Left() > 0 {
			small(f, d)
		}
	case *d != api.DurabilityDisk: // ifMissing comes first, so it is written even if it is false
		f.bool(ifMissing)
		small(f, d)
	case *ifMissing:
		f.bool(ifMissing)
	}
}

// settings lists the fields of queue settings. A new one comes last, if f.version has it.
func (f *codec) settings(s *api.QueueSettings) {
	f.uint(&s.MaxMessages)
	f.uint(&s.MaxBytes)
	small(f, &s.Overflow)
	f.int32(&s.FailureLimit)
	f.uint32(&s.LeaseMs)
	f.uint(&s.DLQMessages)
	f.uint(&s.DLQBytes)
	f.uint(&s.TTLMs)
	f.bool(&s.ExpiredDead)
	small(f, &s.Retry)
	f.uint32(&s.RetryBaseMs)
	f.uint32(&s.RetryMaxMs)
	f.uint32(&s.RetryFactor)
	f.int32(&s.StarvationGuard)
	small(f, &s.GroupFailure)
	f.uint32(&s.GroupBatch)
	f.bool(&s.Exclusive)
	f.bool(&s.Fair)
	f.uint32(&s.DedupMs)
	f.uint32(&s.DedupCapacity)
	f.bool(&s.Breaker)
	f.uint32(&s.DispatchRate)
	f.uint32(&s.DispatchBurst)
}

func (f *codec) topicSettings(s *api.TopicSettings) {
	f.uint32(&s.DedupMs)
	f.uint32(&s.DedupCapacity)
}

// AppendSettings appends the settings of a queue, as snapshots have them too.
func AppendSettings(dst []byte, v Version, s api.QueueSettings) []byte {
	f := codec{version: v, out: dst}
	f.settings(&s)
	return f.out
}

// ReadSettings reads what AppendSettings wrote.
func ReadSettings(c *wire.Cursor, v Version, s *api.QueueSettings) {
	f := codec{reads: true, version: v, in: *c}
	f.settings(s)
	*c = f.in
}

// AppendTopicSettings appends the settings of a topic, as snapshots have them too.
func AppendTopicSettings(dst []byte, v Version, s api.TopicSettings) []byte {
	f := codec{version: v, out: dst}
	f.topicSettings(&s)
	return f.out
}

// ReadTopicSettings reads what AppendTopicSettings wrote.
func ReadTopicSettings(c *wire.Cursor, v Version, s *api.TopicSettings) {
	f := codec{reads: true, version: v, in: *c}
	f.topicSettings(s)
	*c = f.in
}

// Contents returns a checksum of an encoded operation, never 0. The state stores it with the result, to
// notice a client that uses an operation number again for something else. It leaves out the parts that
// may differ when a client repeats the same operation: the connection, the epoch, which answers the
// client has, how long it still waits for one, and what the leader adds.
func Contents(content []byte) uint32 {
	if k := Kind(content[0]); k == KindAmend || k == KindConsume {
		content = withoutAdditions(content)
	}
	c := wire.NewCursor(content[1:])
	connected := len(c.Bytes()) > len(api.SessionID{}) // the session comes with a connection number
	c.SkipN(3)                                         // epoch, number, answered_through
	from := 1 + c.Offset()                             // in content; the cursor began behind the byte of the kind
	sum := crc32.Update(0, castagnoli, content[:1])
	// A request has fields in its middle that may differ in a repeat. Sum up the fields before them, and go on
	// behind them.
	if Kind(content[0]) == KindRequest {
		c.SkipN(4) // ordered, predecessor, queue, no_retry
		sum = crc32.Update(sum, castagnoli, content[from:1+c.Offset()])
		c.Skip() // Taken: the requests whose answers the client has
		if connected {
			c.Skip() // how far away the deadline is
			if nextIsTrue(c) {
				c.Skip() // Polled: the leader adds it, and it is written only if it is true
			}
		}
		from = 1 + c.Offset()
	}
	// A node leaves out the AttemptID of a take until it knows of version 10, so only a repeat may have it.
	if Kind(content[0]) == KindTake {
		c.SkipN(9) // ordered, predecessor, and the fields up to Door
		content = content[:1+c.Offset()]
	}
	if k := Kind(content[0]); k == KindQueueCreate || k == KindSubscribe {
		c.SkipN(2) // ordered, predecessor
		if to := 1 + c.Offset(); c.Nil() {
			sum = crc32.Update(sum, castagnoli, content[from:to])
			c.SkipN(2) // Room, which the leader adds
			from = 1 + c.Offset()
		}
	}
	return max(1, crc32.Update(sum, castagnoli, content[from:]))
}

// withoutAdditions returns an Amend or Consume without the fields that only its repeat may have.
func withoutAdditions(content []byte) []byte {
	c, err := Decode(content)
	if err != nil {
		return content
	}
	switch x := c.(type) {
	case *Amend: // a node adds both fields
		if len(x.Priorities) == 0 {
			return content[:len(content)-len(x.DedupIDs)] // they are the last bytes
		}
		x.DedupIDs, x.Priorities = nil, nil
	case *Consume: // a node leaves both fields out until it knows of version 11
		if x.Priority == 0 && !x.Grows {
			return content
		}
		x.Priority, x.Grows = 0, false
	}
	return codec{out: []byte{content[0]}}.run(c).out
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)
