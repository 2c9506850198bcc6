package amqp

import (
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/table"
)

// keptBytes is the size of the largest buffer for properties that a channel keeps between messages.
const keptBytes = 1 << 10

// content assembles the messages of one channel. Only the reader uses it.
type content struct {
	limits *channel.Connection

	expects    frame.Type // TypeHeader or TypeBody; 0 between messages
	publish    frame.BasicPublish
	properties []byte
	body       []byte // the frames so far, if the body has several
	size       int    // of the whole body
	held       int    // of the connection's Inflow

	uncommitted int // bytes of the earlier messages of the channel's transaction
}

// add takes the next frame of a message. The last frame returns the whole body, which like the properties is
// valid until the reader goes on.
func (c *content) add(f frame.Frame) (body []byte, whole bool, err error) {
	switch {
	case f.Type != c.expects && c.expects == frame.TypeHeader:
		return nil, false, frame.Errorf(frame.UnexpectedFrame, "expected content header for class 60, got non content header frame instead")
	case f.Type != c.expects:
		return nil, false, frame.Errorf(frame.UnexpectedFrame, "expected content body, got non content body frame instead")
	case f.Type == frame.TypeHeader:
		err := c.begin(f.Payload)
		return nil, err == nil && c.size == 0, err
	case len(c.body)+len(f.Payload) > c.size:
		return nil, false, frame.Errorf(frame.FrameError, "the body is longer than the %d bytes that its header has announced", c.size)
	case len(f.Payload) == c.size:
		return f.Payload, true, nil
	}
	if c.body == nil && channel.IsLarge(c.size) {
		c.body = make([]byte, 0, c.size)
	} else if c.body == nil {
		c.body = transport.FrameBuffer(c.size)
	}
	c.body = append(c.body, f.Payload...)
	return c.body, len(c.body) == c.size, nil
}

func (c *content) begin(payload []byte) error {
	h, err := frame.ReadHeader(payload)
	if err != nil {
		return err
	}
	if err := table.CheckProperties(h.Properties); err != nil {
		return frame.Errorf(frame.FrameError, "cannot decode the properties of a message: %v", err)
	}
	if err := checkSize(c.limits, len(h.Properties), h.BodySize); err != nil {
		return err
	}
	c.size, c.properties = int(h.BodySize), append(c.properties[:0], h.Properties...)
	if err := c.limits.Inflow.Reserve(c.size+len(h.Properties), c.uncommitted); err != nil {
		return err
	}
	c.expects, c.held = frame.TypeBody, c.size+len(h.Properties)
	return nil
}

func checkSize(limits *channel.Connection, properties int, body uint64) error {
	if most := min(limits.BodyMax, limits.MessageMax-properties); most < 0 || body > uint64(most) {
		return frame.Errorf(frame.PreconditionFailed, "message size %d is larger than configured max size %d, with properties of %d bytes: see --message-max",
			body, max(most, 0), properties)
	}
	return nil
}

// reset prepares for the next message.
func (c *content) reset() {
	c.limits.Inflow.Add(-c.held, -c.held)
	if !channel.IsLarge(c.size) { // a large body is shared, and a small one was copied
		transport.FreeFrameBuffer(c.body)
	}
	c.expects, c.held, c.body, c.properties = 0, 0, nil, c.properties[:0]
	if cap(c.properties) > keptBytes {
		c.properties = nil
	}
}
