package frame

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"

	"github.com/ferrymq/ferrymq/transport/table"
)

var errShort = errors.New("the frame ends within a field")

// codec reads or writes fields, so that a method lists them once for both directions. It is passed by
// value, which keeps it off the heap.
type codec struct {
	b       []byte // the unread bytes, or the written ones
	reading bool
	err     error // the first error of reading; later fields stay as they are
}

// take returns the next n bytes.
func (c *codec) take(n uint32) ([]byte, bool) {
	if c.err == nil && uint64(n) > uint64(len(c.b)) {
		c.err = errShort
	}
	if c.err != nil {
		return nil, false
	}
	taken := c.b[:n]
	c.b = c.b[n:]
	return taken, true
}

// unused skips the bytes of a reserved field, or writes zeros.
func (c codec) unused(n uint32) codec {
	if c.reading {
		c.take(n)
	} else {
		c.b = append(c.b, make([]byte, n)...)
	}
	return c
}

func (c codec) octet(v *uint8) codec {
	if !c.reading {
		c.b = append(c.b, *v)
	} else if b, ok := c.take(1); ok {
		*v = b[0]
	}
	return c
}

func (c codec) short(v *uint16) codec {
	if !c.reading {
		c.b = binary.BigEndian.AppendUint16(c.b, *v)
	} else if b, ok := c.take(2); ok {
		*v = binary.BigEndian.Uint16(b)
	}
	return c
}

func (c codec) long(v *uint32) codec {
	if !c.reading {
		c.b = binary.BigEndian.AppendUint32(c.b, *v)
	} else if b, ok := c.take(4); ok {
		*v = binary.BigEndian.Uint32(b)
	}
	return c
}

func (c codec) longLong(v *uint64) codec {
	if !c.reading {
		c.b = binary.BigEndian.AppendUint64(c.b, *v)
	} else if b, ok := c.take(8); ok {
		*v = binary.BigEndian.Uint64(b)
	}
	return c
}

func (c codec) id(v *ID) codec { return c.long((*uint32)(v)) }

// bits packs up to eight flags into a byte, the first into the lowest bit.
func (c codec) bits(flags ...*bool) codec {
	var packed uint8
	for i, flag := range flags {
		if *flag {
			packed |= 1 << i
		}
	}
	if c = c.octet(&packed); c.reading {
		for i, flag := range flags {
			*flag = packed&(1<<i) != 0
		}
	}
	return c
}

// shortText cuts a text that it writes to 255 bytes.
func (c codec) shortText(v *string) codec {
	n := uint8(min(len(*v), math.MaxUint8))
	c = c.octet(&n)
	return c.text(v, uint32(n))
}

func (c codec) longText(v *string) codec {
	n := uint32(len(*v))
	c = c.long(&n)
	return c.text(v, n)
}

func (c codec) text(v *string, n uint32) codec {
	if !c.reading {
		c.b = append(c.b, (*v)[:n]...)
	} else if b, ok := c.take(n); ok && *v != string(b) {
		*v = string(b)
	}
	return c
}

// table checks and copies a table that it reads. An empty one is nil.
func (c codec) table(v *table.Table) codec {
	n := uint32(len(*v))
	if c = c.long(&n); !c.reading {
		c.b = append(c.b, *v...)
	} else if b, ok := c.take(n); ok {
		*v = nil
		if c.err = table.Table(b).Check(); c.err == nil && n > 0 {
			*v = bytes.Clone(b)
		}
	}
	return c
}
