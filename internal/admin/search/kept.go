package search

import (
	"context"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Kept is a message that a history has. It may be in no queue any more.
type Kept struct {
	Source string
	client.BrowsedMessage
}

// listHistories returns the histories that have messages. It runs beside the trace, so it must not write to the
// variables that the caller's options point to. The trace and the list of queues report to those.
func listHistories(ctx context.Context, conn *client.Conn, read []client.ReadOption) (all []client.HistoryInfo, _ error) {
	read = append(slices.Clip(read), client.MissingShards(new([]string)), client.Unapplied(new(uint64)))
	for h, err := range conn.Histories(ctx, "", read...) {
		if err != nil {
			return all, err
		}
		if h.Messages > 0 {
			all = append(all, h)
		}
	}
	return all, nil
}

// lookUpKept adds the kept messages whose message IDs are known. A node finds those without reading a history, so
// they are found also if the trace is enough, or if the time does not allow reading all.
func (s *searcher) lookUpKept(ctx context.Context) {
	var ids []client.MessageID
	if s.own.Index != 0 {
		ids = append(ids, s.own)
	}
	for _, e := range s.Timeline.Events {
		if len(ids) < heldMax/2 && !slices.Contains(ids, e.Message) { // the rest is for those that are read
			ids = append(ids, e.Message)
		}
	}
	began := time.Now()
	for i, h := range s.histories {
		if ids == nil || len(s.Kept) >= heldMax/2 || (s.o.Limit > 0 && i > 0 && time.Since(began) >= s.o.Limit) {
			return
		}
		if !s.may(access.Look, h.Name) {
			continue
		}
		for m, err := range s.conn.Browse(ctx, h.Name, client.Filter{IDs: ids}, s.o.Read...) {
			if err == nil && slices.Contains(ids, m.ID) { // the events are of use without it
				s.addKept(&h, m)
			}
		}
	}
}

func (s *searcher) addKept(h *client.HistoryInfo, m client.BrowsedMessage) {
	if !slices.ContainsFunc(s.Kept, func(k Kept) bool { return k.Source == h.Source && k.ID == m.ID }) {
		s.Kept = append(s.Kept, Kept{h.Source, m})
	}
}
