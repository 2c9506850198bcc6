package main

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// poolBytes is far more than a compressor remembers, so it never sees a body twice.
	poolBytes = 32 << 20
	// smallFile is the size below which a compressor may remember the bodies of a file.
	smallFile = 8 << 20
)

// stampBytes is the size of a stamp: two numbers in hexadecimal, so that a text stays a text.
const stampBytes = 32

// stamp overwrites the beginning of a body with a sequence number and the time it was due.
func stamp(body []byte, seq uint64, at int64) {
	var numbers [stampBytes / 2]byte
	binary.LittleEndian.PutUint64(numbers[:], seq)
	binary.LittleEndian.PutUint64(numbers[8:], uint64(at))
	hex.Encode(body, numbers[:])
}

func stamped(body []byte) (seq uint64, at int64) {
	var numbers [stampBytes / 2]byte
	_, err := hex.Decode(numbers[:], body[:stampBytes])
	check(err)
	return binary.LittleEndian.Uint64(numbers[:]), int64(binary.LittleEndian.Uint64(numbers[8:]))
}

// A pool has bodies of one size, one after the other. All producers share it, so they send different bodies.
type pool struct {
	data  []byte
	taken atomic.Int64
}

// next fills body, which has the pool's size.
func (p *pool) next(body []byte) {
	i := int(p.taken.Add(1)) % (len(p.data) / len(body))
	copy(body, p.data[i*len(body):])
}

// bodies makes a pool for each size.
type bodies struct {
	source string // json, random, or the path of a file

	mu    sync.Mutex
	pools map[int]*pool
}

// pool returns the bodies of a size. The first call is slow: make it before the clock starts.
func (b *bodies) pool(size int) *pool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pools[size] == nil {
		b.pools[size] = &pool{data: b.generate(size)}
	}
	return b.pools[size]
}

func (b *bodies) generate(size int) []byte {
	seeded := rand.NewChaCha8([32]byte{})
	switch b.source {
	case "json":
		s := newShop(rand.New(seeded))
		data := make([]byte, 0, poolBytes+size)
		for len(data) < poolBytes {
			data = append(data, s.order(size)...)
		}
		return data
	case "random":
		data := make([]byte, poolBytes)
		_, _ = seeded.Read(data) // never fails
		return data
	}
	data, err := os.ReadFile(b.source)
	check(err)
	if len(data) < size {
		log.Fatalf("%s is smaller than one body of %d bytes", b.source, size)
	}
	if len(data) < smallFile {
		log.Printf("%s has less than %d MiB: its bodies repeat, which flatters compression", b.source, smallFile>>20)
	}
	return data
}

// A shop makes up orders. As in real ones, the keys repeat, names and products come from long lists,
// and IDs are random.
type shop struct {
	*rand.Rand
	words    []string
	products []string // the members of an item that depend only on its product
	clock    time.Time
}

func newShop(r *rand.Rand) *shop {
	s := &shop{Rand: r, clock: time.Date(2025, 3, 1, 8, 0, 0, 0, time.UTC)}
	for range 5000 {
		word := ""
		for range 2 + s.IntN(2) {
			word += s.oneOf("b br ch d f g h k l m n p r s st t v w") + s.oneOf("a e i o u an el er in or")
		}
		s.words = append(s.words, word)
	}
	for range 20_000 {
		s.products = append(s.products, fmt.Sprintf(`"sku":"SKU-%07d","name":"%s %s","unit_price":%d.%02d`,
			s.IntN(1e7), s.name(), s.word(), 1+s.IntN(300), s.IntN(100)))
	}
	return s
}

func (s *shop) oneOf(choices string) string {
	all := strings.Fields(choices)
	return all[s.IntN(len(all))]
}

func (s *shop) word() string { return s.words[s.IntN(len(s.words))] }

func (s *shop) name() string {
	word := s.word()
	return strings.ToUpper(word[:1]) + word[1:]
}

// order returns a JSON object of exactly size bytes: the members and items that fit, and a note as filler.
func (s *shop) order(size int) []byte {
	const afterItems, end = `],"note":"`, `"}`
	s.clock = s.clock.Add(time.Duration(s.IntN(2000)) * time.Millisecond)
	text := fmt.Appendf(make([]byte, 0, size), `{"order_id":"%08x-%04x-4%03x-%04x-%012x"`,
		s.Uint32(), s.IntN(1<<16), s.IntN(1<<12), s.IntN(1<<16), s.Int64N(1<<48))
	add := func(format string, args ...any) bool {
		longer := fmt.Appendf(text, format, args...)
		fits := len(longer)+len(`,"items":[`+afterItems+end) <= size
		if fits {
			text = longer
		}
		return fits
	}
	first, last := s.name(), s.name()
	add(`,"created_at":"%s"`, s.clock.Format("2006-01-02T15:04:05.000Z"))
	add(`,"status":"%s","total":%d.%02d,"currency":"%s"`, s.oneOf("created paid packed shipped"), s.IntN(2000), s.IntN(100), s.oneOf("EUR USD GBP"))
	add(`,"customer":{"id":%d,"name":"%s %s","email":"%s@%s.example","phone":"+%d"}`,
		s.IntN(1e7), first, last, strings.ToLower(first+"."+last), s.oneOf("mail post inbox web"), 1e10+s.Int64N(4e10))
	add(`,"shipping_address":{"street":"%d %s %s","city":"%s","postal_code":"%05d","country":"%s"}`,
		1+s.IntN(400), s.name(), s.oneOf("Street Road Avenue Lane"), s.name(), s.IntN(1e5), s.oneOf("US DE GB FR NL ES IT SE"))
	add(`,"payment":{"method":"%s","transaction_id":"%016x"}`, s.oneOf("card invoice wallet"), s.Uint64())
	text = append(text, `,"items":[`...)
	comma := ""
	for add(`%s{%s,"quantity":%d}`, comma, s.products[s.IntN(len(s.products))], 1+s.IntN(5)) {
		comma = ","
	}
	text = append(text, afterItems...)
	for len(text) < size {
		text = append(text, s.word()+" "...)
	}
	return append(text[:size-len(end)], end...)
}
