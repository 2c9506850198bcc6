package console

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport/access"
)

const (
	samplersMax = 32

	// A sampler continues after the last request of its user, so that the charts have no gap when
	// the user returns. It gives way to that of another user after samplerInUse.
	samplerIdle  = loginLifetime
	samplerInUse = time.Minute

	sweepEvery = time.Second
)

var errClosed = errors.New("the console is closed")

// samplers has one sampler for each user of the console. A sampler reads with the rights of its
// user, so no finding, chart or count includes a queue that the user may not see.
type samplers struct {
	o       *Options
	ctx     context.Context // ends with stop
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu     sync.Mutex
	rules  *access.Rules // at the last call of dropRevoked
	byUser map[string]*userSampler
}

type userSampler struct {
	*sampler
	cancel context.CancelFunc
	used   time.Time
}

func startSamplers(o *Options) *samplers {
	s := &samplers{o: o, rules: access.ClosedRules(), byUser: map[string]*userSampler{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.running.Go(func() {
		for s.sweep(); pause(s.ctx, sweepEvery); s.sweep() {
		}
	})
	return s
}

func (s *samplers) stop() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.running.Wait()
}

// of returns the sampler of a user, and starts it if there is none.
func (s *samplers) of(user string) (*sampler, error) {
	s.dropRevoked()
	s.mu.Lock()
	defer s.mu.Unlock()
	u, err := s.start(user)
	if err != nil {
		return nil, err
	}
	u.used = time.Now()
	return u.sampler, nil
}

// samples returns the last sample of each user. Some may be nil.
func (s *samplers) samples() (all []*sample) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, u := range s.byUser {
		all = append(all, u.last())
	}
	return all
}

// sweep drops idle and revoked samplers. A console without users always has a sampler, so that its
// first page shows the last hour.
func (s *samplers) sweep() {
	s.dropRevoked()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch { // after an error, the next sweep tries again
	case s.o.Users == nil:
		_, _ = s.start("")
	case !s.rules.HasUsers() && s.rules.User(access.AnonymousUser) != nil:
		_, _ = s.start(access.AnonymousUser)
	default:
		s.dropIdle(samplerIdle)
	}
}

// start starts the sampler of a user, unless it runs. The caller holds s.mu.
func (s *samplers) start(user string) (*userSampler, error) {
	if s.ctx.Err() != nil {
		return nil, errClosed
	}
	u := s.byUser[user]
	if u == nil {
		if len(s.byUser) == samplersMax {
			s.dropIdle(samplerInUse)
		}
		if len(s.byUser) == samplersMax {
			return nil, fmt.Errorf("%d other users have the console of this node open: use that of another node", samplersMax)
		}
		ctx, cancel := context.WithCancel(s.ctx)
		u = &userSampler{sampler: newSampler(s.o, user, s.samples), cancel: cancel}
		s.byUser[user] = u
		s.running.Go(func() { u.run(ctx) })
	}
	return u, nil
}

// dropRevoked drops the samplers of users who have lost a right, because their histories may
// include queues that they must not see now.
func (s *samplers) dropRevoked() {
	if s.o.Users == nil {
		return
	}
	rules := s.o.Users.Rules() // it can wait for the leader
	s.mu.Lock()
	defer s.mu.Unlock()
	for user := range s.byUser {
		if rules.User(user) == nil || (rules != s.rules && rules.Narrows(s.rules, user)) {
			s.drop(user)
		}
	}
	s.rules = rules
}

// dropIdle drops the samplers without a recent request. The caller holds s.mu.
func (s *samplers) dropIdle(longerThan time.Duration) {
	for user, u := range s.byUser {
		if time.Since(u.used) > longerThan {
			s.drop(user)
		}
	}
}

func (s *samplers) drop(user string) {
	s.byUser[user].cancel()
	delete(s.byUser, user)
}
