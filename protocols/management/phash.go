package management

import (
	"encoding/base64"
	"encoding/binary"

	"github.com/ferrymq/ferrymq/transport/table"
)

// rabbitHash returns the hash that RabbitMQ gives the arguments of a binding from its management API. It is
// that of a sorted list of tuples {name, type, value}. It returns "" unless all values are texts, booleans or integers.
func rabbitHash(arguments table.Table) string {
	var h phash
	for name, v := range arguments.Sorted().All() {
		h.add(saltTuple, 3)
		h.addBinary(name)
		if v.Type == table.TypeText {
			h.addAtom("longstr")
			h.addBinary(v.Raw)
		} else if _, ok := v.Bool(); ok {
			h.addAtom("bool")
			h.addAtom(v.String())
		} else if n, ok := v.Int(); ok {
			h.addAtom("long")
			h.addInteger(n)
		} else {
			return ""
		}
	}
	h.add(saltListEnd, 2)
	return base64.RawURLEncoding.EncodeToString(binary.BigEndian.AppendUint32(nil, uint32(h)))
}

// phash is the state of erlang:phash2, whose results are the same in all releases of Erlang. It is built
// on Bob Jenkins's hash lookup2.
type phash uint32

const goldenRatio uint32 = 0x9e3779b9

// Each type of term has its own multiple of goldenRatio.
const (
	saltSmall    uint32 = 1
	saltListEnd  uint32 = 2
	saltAtom     uint32 = 3
	saltTuple    uint32 = 9
	saltNegative uint32 = 10
	saltPositive uint32 = 11
	saltBinary   uint32 = 13
)

func (h *phash) mix(a, b uint32) (uint32, uint32) {
	c := uint32(*h)
	for _, shift := range [][3]int{{13, 8, 13}, {12, 16, 5}, {3, 10, 15}} {
		a = (a - b - c) ^ c>>shift[0]
		b = (b - c - a) ^ a<<shift[1]
		c = (c - a - b) ^ b>>shift[2]
	}
	*h = phash(c)
	return a, b
}

func (h *phash) add(salt uint32, n uint64) {
	h.mix(salt*goldenRatio+uint32(n), salt*goldenRatio+uint32(n>>32))
}

func (h *phash) addAtom(name string) {
	var sum uint32
	for _, c := range []byte(name) {
		sum = sum<<4 + uint32(c)
		top := sum & 0xf0000000
		sum ^= top ^ top>>24
	}
	h.add(saltAtom, uint64(sum))
}

func (h *phash) addInteger(n int64) {
	switch {
	case n >= 1<<27:
		h.add(saltPositive, uint64(n))
	case n < -1<<27:
		h.add(saltNegative, uint64(-n))
	case n < 0:
		h.add(saltSmall, uint64(-n))
		fallthrough
	default:
		h.add(saltSmall, uint64(uint32(n)))
	}
}

func (h *phash) addBinary(data []byte) {
	a, b, word := goldenRatio, goldenRatio, binary.LittleEndian.Uint32
	*h += phash(saltBinary * a)
	for at := 0; at <= len(data) && len(data) > 0; at += 12 {
		var block [12]byte
		if copy(block[:], data[at:]) == len(block) {
			*h += phash(word(block[8:]))
		} else {
			*h += phash(word(block[8:])<<8 + uint32(len(data)))
		}
		a, b = h.mix(a+word(block[:]), b+word(block[4:]))
	}
}
