package frame

import "encoding/binary"

// Layout lays out the frames of a message without copying its body. AMQP 1.0 uses it too.
type Layout struct {
	Before, After []byte // the frames before and behind those of the body
	Size, Step    int    // of the body, which is not empty, and of the payload of a full frame
	Full, Last    []byte // what precedes the payload of a full frame, and of the last one; they have the same length
	End           []byte // what follows each payload
}

var end = []byte{endMark}

// NewContent returns the layout of a method, a content header, and a body of size bytes in frames of at most limit bytes.
func NewContent(channel uint16, m Method, properties []byte, size, limit int) Layout {
	c := Layout{Size: size, Step: limit - Overhead, End: end}
	c.Before = AppendHeader(AppendMethod(nil, channel, m), channel, Header{BodySize: uint64(size), Properties: properties})
	c.Full, c.Last = begin(nil, TypeBody, channel), begin(nil, TypeBody, channel)
	binary.BigEndian.PutUint32(c.Full[3:], uint32(c.Step))
	binary.BigEndian.PutUint32(c.Last[3:], uint32((size-1)%c.Step+1))
	return c
}

// HeadLen returns the bytes of the frames that have no part of the body.
func (c *Layout) HeadLen() int { return len(c.Before) + len(c.After) }

func (c *Layout) overhead() int { return len(c.Full) + len(c.End) }

// Len returns the bytes of all frames.
func (c *Layout) Len() int { return c.HeadLen() + c.Size + (c.Size+c.Step-1)/c.Step*c.overhead() }

// AppendParts appends the slices that follow the first skip bytes, up to the capacity of parts.
func (c *Layout) AppendParts(parts [][]byte, body []byte, skip int) [][]byte {
	add := func(part []byte) {
		if skip < len(part) && len(parts) < cap(parts) {
			parts = append(parts, part[skip:])
		}
		skip = max(0, skip-len(part))
	}
	add(c.Before)
	whole := min(skip/(c.Step+c.overhead()), (c.Size-1)/c.Step) // frames to skip
	skip -= whole * (c.Step + c.overhead())
	for from := whole * c.Step; from < c.Size && len(parts) < cap(parts); from += c.Step {
		if from+c.Step < c.Size {
			add(c.Full)
		} else {
			add(c.Last)
		}
		add(body[from:min(from+c.Step, c.Size)])
		add(c.End)
	}
	add(c.After)
	return parts
}
