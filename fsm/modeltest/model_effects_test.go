package modeltest

import (
	"bytes"
	"fmt"
	"reflect"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// delivery returns the effect that delivers a leased message.
func (c *consumer) delivery(msg *message) fsm.Effect {
	return fsm.Effect{
		Kind: fsm.EffectDeliver, Session: c.session.id, Epoch: c.session.epoch, Node: c.session.node,
		Consumer: c.number, Incarnation: c.queue.id, Place: msg.seq, Token: msg.token,
		ID: msg.id, Attempt: msg.attempts, Failures: msg.failures, LeaseMillis: uint32(msg.leaseMillis),
		EnqueuedMillis: msg.enqueued, Request: msg.request, Moved: msg.moved != 0, Death: msg.death,
	}
}

// consumerClosed adds the effect that reports the end of a consumer to its session.
func (m *Model) consumerClosed(c *consumer, why api.Code) {
	e := fsm.Effect{
		Kind: fsm.EffectClosed, Code: why, Session: c.session.id,
		Epoch: c.session.epoch, Connection: c.session.connection, Node: c.session.node, Consumer: c.number,
	}
	if m.commandsDone {
		m.timedEffects = append(m.timedEffects, e)
	} else {
		m.effects = append(m.effects, e)
	}
}

// checkEffects compares the effects of commands with those of the machine. It returns the
// deliveries, the effects of timers and the answers to requests, which are compared later:
// deliveries can cause answers, and unused queues are deleted after them.
func (m *Model) checkEffects(got []fsm.Effect) (rest, timed, answers []fsm.Effect, err error) {
	var others []fsm.Effect
	for _, e := range got {
		if e.Kind == fsm.EffectAnswer {
			answers = append(answers, e)
		} else {
			others = append(others, e)
		}
	}
	if len(others) < len(m.effects) {
		return nil, nil, nil, fmt.Errorf("%d effects, the commands alone have %d", len(others), len(m.effects))
	}
	for i, want := range m.effects {
		if err := m.sameEffect(others[i], want); err != nil {
			return nil, nil, nil, fmt.Errorf("effect %d: %w", i, err)
		}
	}
	for _, e := range others[len(m.effects):] {
		if e.Kind == fsm.EffectDeliver {
			rest = append(rest, e)
		} else {
			timed = append(timed, e)
		}
	}
	return rest, timed, answers, nil
}

func (m *Model) sameInAnyOrder(got, want []fsm.Effect) error {
	left := append([]fsm.Effect{}, want...)
	for _, e := range got {
		found := false
		for i, w := range left {
			if m.sameEffect(e, w) == nil {
				left, found = append(left[:i], left[i+1:]...), true
				break
			}
		}
		if !found {
			return fmt.Errorf("got %+v, want one of %+v", e, left)
		}
	}
	if len(left) > 0 {
		return fmt.Errorf("missing: %+v", left[0])
	}
	return nil
}

// sameEffect compares all fields of two effects, and the body with the published record.
func (m *Model) sameEffect(got, want fsm.Effect) error {
	record, err := m.bodyOf(want)
	if err != nil {
		return err
	}
	if record != nil {
		b, err := got.Body.Load()
		if err != nil {
			return err
		}
		if !bytes.Equal(b, record) {
			return fmt.Errorf("%+v has another body than the published one", want.ID)
		}
	}
	want.Body = got.Body
	if !reflect.DeepEqual(got, want) {
		return fmt.Errorf("got %+v, want %+v", got, want)
	}
	return nil
}

// bodyOf returns the record that an effect must have, or nil.
func (m *Model) bodyOf(e fsm.Effect) ([]byte, error) {
	switch {
	case e.Kind == fsm.EffectDeliver:
		q := m.queuesByID[e.Incarnation]
		if q == nil {
			return nil, fmt.Errorf("delivery from no queue")
		}
		if msg := q.find(e.Place); msg != nil && msg.id == e.ID { // not edited since
			return msg.draft.Record, nil
		}
	case e.Kind == fsm.EffectAnswer && e.ID != (api.MessageID{}):
		if s := m.sessions[e.Session]; s != nil && s.requests[e.Number] != nil {
			return s.requests[e.Number].body, nil
		}
	}
	return nil, nil
}
