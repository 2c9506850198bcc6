package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/transport"
)

// send is the connection's sender goroutine. It converts the output of entries to frames.
// It builds a frame only when the previous one is in the outbox. The outbox is limited, so
// message bodies are read only when there is room for them.
func (c *conn) send() {
	w := &eventWriter{c: c}
	for {
		c.mu.Lock()
		items, away, reattach := c.output, c.away, c.reattach
		c.output, c.away, c.reattach = nil, nil, nil
		c.mu.Unlock()
		err := c.sendControl(reattach, away)
		if err == nil {
			err = w.write(items)
		}
		if err != nil {
			c.stopSending(err)
			return
		}
		if len(items) > 0 {
			continue
		}
		select {
		case <-c.wake:
		case <-c.done:
			return
		}
	}
}

// stopSending closes the connection because the client does not read its frames.
func (c *conn) stopSending(err error) {
	if errors.Is(err, context.DeadlineExceeded) {
		transport.LogRefusal(c.t.NetConn(), fmt.Errorf("the client took nothing for %v", c.b.o.SendTimeout))
	}
	if err := c.t.Close(); err != nil {
		c.b.log.Debug("close of a connection", "remote", c.t.RemoteAddr(), "err", err)
	}
}

func (c *conn) sendControl(reattach map[uint32]transport.GroupInfo, away *transport.GoAway) error {
	for handle, info := range reattach {
		body := transport.Reattach{Handle: handle, Group: info}
		if err := c.sendFrame(transport.Frame{Op: transport.OpReattach, Payload: body.AppendTo(nil)}); err != nil {
			return err
		}
	}
	if away == nil {
		return nil
	}
	return c.sendFrame(transport.Frame{Op: transport.OpGoAway, Payload: away.AppendTo(nil)})
}

func (c *conn) sendFrame(f transport.Frame) error {
	ctx, cancel := c.sendContext()
	defer cancel()
	return c.t.Send(ctx, f)
}

// eventWriter builds Events frames. The sender owns it.
type eventWriter struct {
	c        *conn
	e        transport.Events
	size     int
	requests int
	cost     int
	scratch  []byte
}

// scratchMax is the size of the buffer that a writer keeps between frames. A larger frame
// gets its own buffer, which the outbox takes over.
const scratchMax = 4 << 10

// write sends the output of entries. An entry gets one frame, or several if one would be
// too large for the client. Output with results only is joined with what follows. A result
// never comes before a delivery of an earlier entry.
func (w *eventWriter) write(items []*output) error {
	for i, item := range items {
		items[i] = nil
		for j := range item.results {
			r := &item.results[j].Result
			if err := w.room(resultBytes(r)); err != nil {
				return err
			}
			w.e.Results = append(w.e.Results, *r)
		}
		w.requests += item.requests
		w.cost += item.cost
		if err := w.deliveries(item); err != nil {
			return err
		}
		for _, x := range item.closed {
			if err := w.room(headBytes); err != nil {
				return err
			}
			w.e.Closed = append(w.e.Closed, x.Closed)
		}
		if err := w.answers(item); err != nil {
			return err
		}
		item.release()
		if len(w.e.Deliveries)+len(w.e.Closed)+len(w.e.Answers) > 0 {
			if err := w.flush(); err != nil {
				return err
			}
		}
	}
	return w.flush()
}

func (w *eventWriter) deliveries(item *output) error {
	if len(item.deliveries) == 0 {
		return nil
	}
	now := w.c.b.now()
	w.c.b.metrics.sending(item.deliveries, now, time.Now().UnixMilli())
	for i := range item.deliveries {
		d := &item.deliveries[i]
		if d.handle.replaced.Load() {
			continue
		}
		if err := w.room(d.size()); err != nil {
			return err
		}
		if d.load(w.c.b) {
			w.e.Deliveries = append(w.e.Deliveries, d.Delivery)
			if d.Delivery.Token == 0 { // without acks, a message counts as handled when it is sent
				d.handle.work.add(now, d.Delivery.Incarnation, 1, 0)
			}
		}
	}
	return nil
}

func (w *eventWriter) answers(item *output) error {
	for i := range item.answers {
		a := &item.answers[i]
		if a.handle.replaced.Load() {
			continue
		}
		if err := w.room(a.size()); err != nil {
			return err
		}
		if a.load(w.c.b) {
			w.e.Answers = append(w.e.Answers, a.Answer)
			w.c.b.metrics.answers.WithLabelValues(a.Answer.Code.String()).Inc()
		}
	}
	return nil
}

// room sends the current frame if n more bytes do not fit.
func (w *eventWriter) room(n int) error {
	items := w.items()
	if items > 0 && (w.size+n > w.c.frameMax || items >= transport.EventsItemsMax) {
		if err := w.flush(); err != nil {
			return err
		}
	}
	w.size += n
	return nil
}

func (w *eventWriter) items() int {
	return len(w.e.Results) + len(w.e.Deliveries) + len(w.e.Closed) + len(w.e.Answers)
}

// flush sends the frame and subtracts the answered operations.
func (w *eventWriter) flush() error {
	requests, cost := w.requests, w.cost
	w.requests, w.cost = 0, 0
	if w.items() > 0 {
		if err := w.frame(); err != nil {
			return err
		}
		w.c.b.metrics.delivered.Add(float64(len(w.e.Deliveries)))
		clear(w.e.Results)
		clear(w.e.Deliveries)
		clear(w.e.Answers)
		w.e.Answers = w.e.Answers[:0]
		w.e.Results, w.e.Deliveries, w.e.Closed = w.e.Results[:0], w.e.Deliveries[:0], w.e.Closed[:0]
	}
	w.size = 0
	if requests > 0 {
		w.c.sent(requests, cost)
	}
	return nil
}

func (w *eventWriter) frame() error {
	ctx, cancel := w.c.sendContext()
	defer cancel()
	if w.size <= scratchMax {
		w.scratch = w.e.AppendTo(w.scratch[:0])
		return w.c.t.Send(ctx, transport.Frame{Op: transport.OpEvents, Payload: w.scratch})
	}
	b, start := transport.BeginFrame(transport.FrameBuffer(w.size + headBytes))
	return w.c.t.SendBuilt(ctx, transport.EndFrame(w.e.AppendTo(b), start, transport.OpEvents, 0, 0))
}
