package fsm

import (
	"encoding/binary"
	"math/bits"
	"slices"

	"github.com/ferrymq/ferrymq/fsm/pages"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Dead letters and other messages that need the full struct wait in packed pages (pages/packing.go).
//
// Each message, death and attempt is a row of numbers. A row is stored as a mask of the numbers that differ from the
// last row of its kind, and their differences. The numbers that differ most often come first, so most masks take one
// byte. A page has each text once, and a row has its number. These bytes never leave the process.

// store adds a ready or parked message to its map. A retry does not ask for packing: jitter brings retries back in
// random order, and each would unpack a page.
func store(to *pages.Map[message], sequence uint64, m message) {
	if m.attempts > 0 && m.more != nil && m.more.death == nil && m.more.moved == 0 {
		to.Set(sequence, m)
	} else {
		to.SetPacked(sequence, m, pagePacker{})
	}
}

// pagePacker implements pages.Packer.
type pagePacker struct{}

func (pagePacker) Pack(all []message) *pages.Block {
	r := rows{data: make([]byte, 0, 16*len(all))}
	for i := range all {
		r.putMessage(&all[i])
	}
	b := &pages.Block{Data: slices.Clone(r.data), Texts: slices.Clone(r.texts)}
	countBlock(b, all, r.attemptBytes)
	return b
}

func (pagePacker) Unpack(b *pages.Block, skip int, into []message) {
	r := rows{data: b.Data, texts: b.Texts, skipping: true}
	for range skip {
		r.getMessage()
	}
	r.skipping = false
	for i := range into {
		into[i] = r.getMessage()
	}
}

// rows writes or reads the rows of a page.
type rows struct {
	data         []byte
	texts        []string
	attemptBytes int  // the part of data that attempts take
	skipping     bool // the results of reads are not used, so nothing is allocated for them

	// The last row of each kind.
	message               [messageColumns]int64
	death, origin         [deathColumns]int64
	firstAttempt, attempt [attemptColumns]int64
}

// The columns of a message's row.
const (
	colIndex = iota
	colPosition
	colSize
	colWall
	colHeaders
	colLastToken
	colExpires
	colEntered
	colMoved
	colDelayEnded
	colForgotten
	colHistory // the number of attempts that follow
	colHas     // the optional parts
	colAttempts
	colFailures
	colSubqueue
	colAt
	colLastEnd
	colFlags
	messageColumns
)

// The columns of a death's row.
const (
	colDeathAt = iota
	colDeathError
	colDeathAttempts
	colDeathFailures
	colDeathReason
	colDeathQueue
	colDeathForgotten
	colDeathHistory // the number of attempts that follow
	deathColumns
)

// The columns of an attempt's row.
const (
	colAttemptAt = iota
	colAttemptToken
	colAttemptSession
	colAttemptConsumer
	colAttemptError
	colAttemptQueue
	attemptColumns
)

// The optional parts of a message.
const (
	hasMore = 1 << iota
	hasDeath
	hasOrigin
	hasCrash
	hasRefusal
)

func bitIf(set bool, bit int64) int64 {
	if set {
		return bit
	}
	return 0
}

func (r *rows) putMessage(m *message) {
	var x more
	var entered int64
	if m.more != nil {
		x = *m.more
	}
	if x.death != nil {
		entered = x.death.entered
	}
	has := bitIf(m.more != nil, hasMore) | bitIf(x.death != nil, hasDeath) | bitIf(x.origin != nil, hasOrigin) |
		bitIf(x.inCrash, hasCrash) | bitIf(m.isRefused(), hasRefusal)
	r.put(r.message[:], []int64{
		colIndex:      int64(m.index),
		colPosition:   int64(m.position),
		colSize:       int64(m.size),
		colWall:       m.wall.int64(),
		colHeaders:    int64(m.headers),
		colLastToken:  int64(m.lastToken.get()),
		colExpires:    m.expires.int64(),
		colEntered:    entered,
		colMoved:      x.moved,
		colDelayEnded: x.delayEnded,
		colForgotten:  int64(x.forgotten),
		colHistory:    int64(len(x.history)),
		colHas:        has,
		colAttempts:   int64(m.attempts),
		colFailures:   int64(m.failures),
		colSubqueue:   int64(m.subqueue.get()),
		colAt:         m.at.int64(),
		colLastEnd:    int64(m.lastEnd),
		colFlags:      int64(m.flags),
	})
	r.putAttempts(x.history)
	if x.death != nil {
		r.putDeath(r.death[:], &x.death.Death)
	}
	if x.origin != nil {
		r.putDeath(r.origin[:], x.origin)
	}
}

func (r *rows) getMessage() message {
	v := r.get(r.message[:])
	m := message{
		index:     uint64(v[colIndex]),
		position:  uint32(v[colPosition]),
		size:      uint32(v[colSize]),
		headers:   uint16(v[colHeaders]),
		wall:      millisOf(v[colWall]),
		lastToken: uint56Of(uint64(v[colLastToken])),
		expires:   millisOf(v[colExpires]),
		attempts:  uint32(v[colAttempts]),
		failures:  uint32(v[colFailures]),
		subqueue:  uint24Of(uint32(v[colSubqueue])),
		at:        millisOf(v[colAt]),
		lastEnd:   api.Cause(v[colLastEnd]),
		flags:     flags(v[colFlags]),
	}
	has := v[colHas]
	if has&hasMore == 0 {
		return m
	}
	x := more{
		moved:      v[colMoved],
		delayEnded: v[colDelayEnded],
		forgotten:  uint32(v[colForgotten]),
		history:    r.getAttempts(v[colHistory]),
		inCrash:    has&hasCrash != 0,
	}
	var died, origin api.Death
	if has&hasDeath != 0 {
		died = r.getDeath(r.death[:])
	}
	if has&hasOrigin != 0 {
		origin = r.getDeath(r.origin[:])
	}
	if r.skipping {
		return m
	}
	if has&hasDeath != 0 {
		x.death = &death{Death: died, entered: v[colEntered], refused: has&hasRefusal != 0}
	}
	if has&hasOrigin != 0 {
		x.origin = new(origin)
	}
	m.more = new(x)
	return m
}

func (r *rows) putDeath(last []int64, d *api.Death) {
	r.put(last, []int64{
		colDeathAt:        d.AtMs,
		colDeathError:     r.number(d.Error),
		colDeathAttempts:  int64(d.Attempts),
		colDeathFailures:  int64(d.Failures),
		colDeathReason:    r.number(d.Reason),
		colDeathQueue:     r.number(d.Queue),
		colDeathForgotten: int64(d.Forgotten),
		colDeathHistory:   int64(len(d.History)),
	})
	r.putAttempts(d.History)
}

func (r *rows) getDeath(last []int64) api.Death {
	v := r.get(last)
	return api.Death{
		AtMs:      v[colDeathAt],
		Error:     r.text(v[colDeathError]),
		Attempts:  uint32(v[colDeathAttempts]),
		Failures:  uint32(v[colDeathFailures]),
		Reason:    r.text(v[colDeathReason]),
		Queue:     r.text(v[colDeathQueue]),
		Forgotten: uint32(v[colDeathForgotten]),
		History:   r.getAttempts(v[colDeathHistory]),
	}
}

// putAttempts stores a history. Its first attempt is compared with the first one of the last history.
func (r *rows) putAttempts(all []api.Attempt) {
	from := len(r.data)
	r.attempt = r.firstAttempt
	for i := range all {
		a := &all[i]
		r.put(r.attempt[:], []int64{
			colAttemptAt:       a.AtMs,
			colAttemptToken:    int64(a.Token),
			colAttemptSession:  r.sessionNumber(&a.Session),
			colAttemptConsumer: int64(a.Consumer),
			colAttemptError:    r.number(a.Error),
			colAttemptQueue:    r.number(a.Queue),
		})
		if i == 0 {
			r.firstAttempt = r.attempt
		}
	}
	r.attemptBytes += len(r.data) - from
}

func (r *rows) getAttempts(n int64) (all []api.Attempt) {
	if n > 0 && !r.skipping {
		all = make([]api.Attempt, n)
	}
	r.attempt = r.firstAttempt
	for i := range n {
		v := r.get(r.attempt[:])
		if i == 0 {
			r.firstAttempt = r.attempt
		}
		if !r.skipping {
			all[i] = api.Attempt{
				AtMs:     v[colAttemptAt],
				Token:    uint64(v[colAttemptToken]),
				Consumer: uint32(v[colAttemptConsumer]),
				Error:    r.text(v[colAttemptError]),
				Queue:    r.text(v[colAttemptQueue]),
			}
			copy(all[i].Session[:], r.text(v[colAttemptSession]))
		}
	}
	return all
}

// put appends a row, and makes it the last one of its kind.
func (r *rows) put(last, row []int64) {
	var mask uint64
	for i, v := range row {
		if v != last[i] {
			mask |= 1 << i
		}
	}
	r.data = binary.AppendUvarint(r.data, mask)
	for ; mask != 0; mask &= mask - 1 {
		i := bits.TrailingZeros64(mask)
		r.data = binary.AppendVarint(r.data, row[i]-last[i])
		last[i] = row[i]
	}
}

// get reads a row into the last one of its kind, and returns that.
func (r *rows) get(last []int64) []int64 {
	mask, at := binary.Uvarint(r.data)
	for ; mask != 0; mask &= mask - 1 {
		difference, n := binary.Varint(r.data[at:])
		last[bits.TrailingZeros64(mask)] += difference
		at += n
	}
	r.data = r.data[at:]
	return last
}

// number returns the number of a text, and adds the text if it is new. "" is 0.
func (r *rows) number(text string) int64 {
	if text == "" {
		return 0
	}
	for i, known := range slices.Backward(r.texts) {
		if known == text {
			return int64(i + 1)
		}
	}
	r.texts = append(r.texts, text)
	return int64(len(r.texts))
}

// sessionNumber is like number, and allocates only for a new session.
func (r *rows) sessionNumber(id *api.SessionID) int64 {
	if i := slices.Index(r.texts, string(id[:])); i >= 0 {
		return int64(i + 1)
	}
	return r.number(string(id[:]))
}

func (r *rows) text(number int64) string {
	if number == 0 {
		return ""
	}
	return r.texts[number-1]
}
