//go:build e2e && long && linux

package overload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// This file draws and runs the random overloads whose nodes have given all their room for histories away.

const (
	archiveTopic = "archive"
	archivePause = 250 * time.Millisecond
	// ownPart is the part of the room for the history of the load's own source.
	ownPart = 32
	// keptSlack is more than a message counts against a limit.
	keptSlack = 1 << 10
)

// histories describes two histories. That of a topic without subscriptions is full before the load begins, and gets
// new messages throughout. A small one keeps the messages of the fan-out, or else of the first queue of jobs.
type histories struct {
	Full     bool
	KeyBytes int `json:",omitzero"` // of the group that each message of the topic has for itself; 0: none
}

// drawHistory returns one of the other loads of a seed, with histories.
func drawHistory(seed uint64) load {
	r := rand.New(rand.NewPCG(seed, 2))
	l := pick(r, draw, draw, drawFanOut)(seed)
	l.History = histories{Full: true, KeyBytes: pick(r, 0, 0, 12, 36, 100)}
	if l.Nodes*l.MiB > 256 { // shorter keys would take too long to fill it
		l.History.KeyBytes = max(l.History.KeyBytes, 36)
	}
	return l
}

// archive has the histories of a load, and the publisher of the topic.
type archive struct {
	*service
	own        string // the source of the small history
	isExchange bool

	conn      *client.Conn
	book      ledger
	confirmed []int32 // the numbers of the topic's messages, in their order
	figures   string  // for the line of the load
}

func (v *service) newArchive(b *broadcast) *archive {
	if b.Subscribers > 0 {
		return &archive{service: v, own: b.source, isExchange: b.Via != viaTopic}
	}
	return &archive{service: v, own: v.queues[0]}
}

// start creates the histories, and fills that of the topic. It then publishes until ctx ends, and fails the load as
// soon as that history is no longer full.
func (a *archive) start(ctx context.Context, producers *sync.WaitGroup) error {
	if !a.load.History.Full {
		return nil
	}
	if err := a.create(); err != nil {
		return fmt.Errorf("create the histories: %w", err)
	}
	a.conn = a.dialProducer()
	for h := (client.HistoryInfo{}); h.Cut == 0; {
		var err error
		if h, err = a.publish(jobsBatch); err != nil {
			return err
		}
	}
	producers.Go(func() {
		for sleep(ctx, archivePause) {
			if _, err := a.publish(jobsBatch / 4); err != nil {
				a.cancel(err)
			}
		}
	})
	return nil
}

func (a *archive) create() error {
	if err := a.admin.CreateTopic(a.ctx, archiveTopic, client.TopicSettings{}); err != nil {
		return err
	}
	disk, memory, err := a.admin.HistoryRoom(a.ctx, archiveTopic)
	if err != nil {
		return err
	}
	disk = min(disk, 4<<30)
	small := client.HistorySettings{Exchange: a.isExchange, For: time.Hour, MaxBytes: disk / ownPart, MaxMemory: memory / ownPart}
	if err := a.admin.Keep(a.ctx, a.own, small); err != nil {
		return err
	}
	return a.admin.Keep(a.ctx, archiveTopic, client.HistorySettings{For: time.Hour, MaxBytes: disk - small.MaxBytes, MaxMemory: memory - small.MaxMemory})
}

// publish publishes a batch to the topic, and returns its history.
func (a *archive) publish(n int) (client.HistoryInfo, error) {
	batch, first := make([]client.Message, n), int(a.book.numbers.Load())+1
	for i := range batch {
		if size := a.load.History.KeyBytes; size > 0 {
			batch[i].GroupKey = fmt.Sprintf("%0*d", size, first+i)
		}
	}
	refused, err := a.book.publish(a.ctx, a.conn, archiveTopic, batch)
	if err != nil {
		return client.HistoryInfo{}, err
	}
	for i := range batch {
		if len(refused) > 0 && string(refused[0].Body) == string(batch[i].Body) {
			refused = refused[1:]
		} else {
			a.confirmed = append(a.confirmed, int32(first+i))
		}
	}
	return a.look(archiveTopic)
}

// look returns the history of a source, or an error if anything but its limits of size has ended messages.
func (a *archive) look(source string) (client.HistoryInfo, error) {
	h, err := a.admin.History(a.ctx, source)
	full := h.Memory+keptSlack > h.Settings.MaxMemory || h.Bytes+keptSlack > h.Settings.MaxBytes
	if err == nil && (h.Kept != h.Messages+h.Cut || (h.Cut > 0 && !full)) {
		err = fmt.Errorf("a history has lost messages below its limits: %+v", h)
	}
	return h, err
}

// check reads both histories, once nothing is published any more. That of the topic must have exactly the newest
// confirmed messages.
func (a *archive) check() error {
	if !a.load.History.Full {
		return nil
	}
	if _, err := a.read(a.own, func(uint64, []byte) error { return nil }); err != nil {
		return err
	}
	h, err := a.read(archiveTopic, func(place uint64, body []byte) error {
		if place >= uint64(len(a.confirmed)) || string(body) != strconv.Itoa(int(a.confirmed[place])) {
			return fmt.Errorf("message %.20q is not the one that was confirmed as number %d", body, place+1)
		}
		return nil
	})
	if err == nil && h.Kept != uint64(len(a.confirmed)) {
		err = fmt.Errorf("%s has kept %d of %d confirmed messages", h.Name, h.Kept, len(a.confirmed))
	}
	return err
}

// read calls each for the messages of a history, with the number of messages that were kept before. A gap is an error
// of ReadHistory.
func (a *archive) read(source string, each func(place uint64, body []byte) error) (client.HistoryInfo, error) {
	h, err := a.look(source)
	if err != nil {
		return h, err
	}
	place := h.Cut
	for m, err := range a.admin.ReadHistory(a.ctx, source, client.ReplayOptions{}) {
		if err == nil {
			err = each(place, m.Body)
		}
		if err != nil {
			return h, fmt.Errorf("read %s: %w", h.Name, err)
		}
		place++
	}
	if place != h.Kept {
		return h, fmt.Errorf("%s counts %d messages, and %d can be read", h.Name, h.Messages, place-h.Cut)
	}
	a.figures += fmt.Sprintf("; %s has %d of %d", h.Name, h.Messages, h.Kept)
	return h, nil
}
