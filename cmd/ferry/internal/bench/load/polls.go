package load

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// pollsOpening limits the polls that connect at the same time.
const pollsOpening = 32

// Polls are long polls of the HTTP door on empty queues. Each has its own connection.
type Polls struct {
	Count  int
	Queues int           // new ones, which the polls use in turn
	Wait   time.Duration // after which a poll is repeated
	APIs   []string      // URLs of --api, which the polls use in turn
}

// Run creates the queues and calls without. Then it opens the polls, and calls with while they wait.
// Their first waits differ, so that they are repeated at an even rate from the beginning.
func (p Polls) Run(ctx context.Context, o Options, without, with func() error) (err error) {
	o = o.withDefaults()
	conns, err := dial(ctx, o, 1)
	defer closeAll(conns)
	if err != nil {
		return err
	}
	var queues []string
	defer func() {
		for _, queue := range queues {
			err = errors.Join(err, deleteQueue(ctx, conns[0], queue, o.Timeout))
		}
	}()
	for range p.Queues {
		queue, err := newQueue(ctx, conns[0])
		if err != nil {
			return err
		}
		queues = append(queues, queue)
	}
	if err := without(); err != nil {
		return err
	}
	return p.hold(ctx, o, queues, with)
}

// hold calls f while the polls wait.
func (p Polls) hold(ctx context.Context, o Options, queues []string, f func() error) error {
	polling, stop := context.WithCancelCause(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop(nil)
	var opening errgroup.Group
	opening.SetLimit(pollsOpening)
	for i := range p.Count {
		b := httpBatcher{web: newWeb(1, p.Wait+o.Timeout), api: p.APIs[i%len(p.APIs)] + "/v1/", queue: queues[i%len(queues)]}
		opening.Go(func() error {
			_, err := b.takeWithin(polling, 0)
			running.Go(func() {
				defer b.CloseIdleConnections()
				stop(p.repeat(polling, b, p.Wait*time.Duration(i+1)/time.Duration(p.Count)))
			})
			return err
		})
	}
	err := opening.Wait()
	if err == nil {
		err = f()
	}
	if polling.Err() != nil {
		return fmt.Errorf("long poll: %w", context.Cause(polling))
	}
	return err
}

// repeat polls until that fails, or until ctx ends.
func (p Polls) repeat(ctx context.Context, b httpBatcher, first time.Duration) error {
	for wait := first; ; wait = p.Wait {
		if _, err := b.takeWithin(ctx, wait); err != nil {
			return err
		}
	}
}
