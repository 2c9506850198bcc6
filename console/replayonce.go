package console

import (
	"crypto/sha256"
	"slices"
	"sync"
)

// startsMax limits the starts that a console remembers.
const startsMax = 1000

// starts remembers the forms that have started a replay, so that a double click or a reload starts no second one. The
// cluster recognises a repeat only while the replay is unfinished.
type starts struct {
	mu  sync.Mutex
	all []*start // the oldest first
}

type start struct {
	key  [sha256.Size]byte
	wait func() error
}

// once calls do, unless a call with the same key has succeeded or is running. It then returns the result of that call.
func (s *starts) once(key string, do func() error) (repeated bool, err error) {
	own := &start{sha256.Sum256([]byte(key)), sync.OnceValue(do)}
	first := s.add(own)
	if err = first.wait(); err != nil {
		s.remove(first)
	}
	return first != own, err
}

// add returns the start that has the key of x. That is x if the key is new.
func (s *starts) add(x *start) *start {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(s.all, func(old *start) bool { return old.key == x.key }); i >= 0 {
		return s.all[i]
	}
	if len(s.all) == startsMax {
		s.all = slices.Delete(s.all, 0, 1)
	}
	s.all = append(s.all, x)
	return x
}

func (s *starts) remove(x *start) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = slices.DeleteFunc(s.all, func(old *start) bool { return old == x })
}
