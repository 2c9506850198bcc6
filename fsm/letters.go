package fsm

import (
	"github.com/ferrymq/ferrymq/transport/api"
)

// Routing a dead letter needs its keys and headers, which the state machine does not read from disk. So
// the leader's forwarder reads the letters, and commits a routed copy of each together with a settle of
// api.ActionForward, which removes the letter. That settle needs no lease: letters that are refused stay
// where they are, and a new leader finds none held by the old one.

// RoutedLetters are the oldest ready letters of a queue with a dead-letter route.
type RoutedLetters struct {
	Queue          string // in which they died
	QueueLabels    []api.Label
	ExchangeLabels []api.Label
	Letters        []BrowsedMessage

	lettersID uint64
}

// RoutedLetters returns up to limit letters of a queue for which Forwarding has returned a route. Its
// work is bounded like that of Browse.
func (s *View) RoutedLetters(queueID uint64, limit int) RoutedLetters {
	q, _ := s.queues.Get(queueID)
	page, _ := s.Browse(q.name+api.DeadLetterSuffix, BrowseQuery{States: api.StatesOf(api.MessageReady), Limit: limit})
	r := RoutedLetters{Queue: q.name, QueueLabels: q.options.Labels, Letters: page.Messages, lettersID: q.deadLetter}
	if e := s.exchanges.Get(q.rules().DeadLetterRoute.Exchange); e != nil {
		r.ExchangeLabels = e.Labels
	}
	return r
}

// Settle returns the settle that removes one of the letters.
func (r *RoutedLetters) Settle(m *BrowsedMessage) api.SettleItem {
	return api.SettleItem{Incarnation: r.lettersID, Place: m.Place, Token: m.ID.Index, Action: api.ActionForward}
}

// checkForward returns the dead-letter queue of a settle of api.ActionForward, or why it is refused.
func checkForward(s *State, it *api.SettleItem) (*queue, api.Verdict) {
	letters, ok := s.queues.Get(it.Incarnation)
	if !ok || letters.source == 0 {
		return nil, api.Verdict{Code: api.CodeInvalid}
	}
	if source, ok := s.queues.Get(letters.source); !ok || !source.rules().DeadLetterRoute.Set {
		return nil, api.Verdict{Code: api.CodeInvalid}
	}
	if _, at := findLetter(letters, it); at == heldNowhere {
		return nil, lost(api.CauseSettled)
	}
	return s.queue(letters.id), api.Verdict{}
}

// findLetter returns the letter of a settle, unless it is gone, leased or edited. A dead letter is never packed.
func findLetter(letters *queue, it *api.SettleItem) (m message, at held) {
	m, ok := letters.returnedAt(it.Place)
	if at = heldReturned; !ok {
		m, ok = letters.waiting.Get(it.Place)
		at = heldWaiting
	}
	if !ok || m.index != it.Token {
		return message{}, heldNowhere
	}
	return m, at
}

// removeForwarded carries out a settle that checkForward has accepted.
func removeForwarded(s *State, letters *queue, it *api.SettleItem) {
	m, at := findLetter(letters, it)
	s.takeOut(letters, it.Place, &m, at)
	s.trace.message(api.TraceAcked, letters, m.index, m.position, nil, 0, "given to the dead-letter exchange")
	s.work.batch.letters = append(s.work.batch.letters, forwardedLetter{letters.source, m.id()})
	s.ackMessage(letters, it.Place, &m)
	s.deliverLater(letters)
}

// QueueNames returns the names of those of the queues that exist.
func (s *View) QueueNames(ids []uint64) (names []string) {
	for _, id := range ids {
		if q, ok := s.queues.Get(id); ok {
			names = append(names, q.name)
		}
	}
	return names
}
