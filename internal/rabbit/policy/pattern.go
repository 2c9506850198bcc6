package policy

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/dlclark/regexp2/v2"
)

const (
	maxPatternBytes = 16 << 10
	// Patterns are PCRE, so they can take any time. This bounds one match, and those for one name.
	maxMatchTime = 2 * time.Second
	// A match that takes longer than this begins again when it has the slowTurn.
	quickMatchTime = 10 * time.Millisecond
	// CompiledBytes is the most memory that a pattern takes for each of its bytes.
	CompiledBytes = 300
	// The patterns that stay compiled:
	maxCached, maxCachedBytes = 1024, 32 << 10
)

var errTooSlow = errors.New("matching the patterns takes too long: simplify them")

// slowTurn lets one slow match run at a time, so that many leave the other processors free.
var slowTurn = make(chan struct{}, 1)

// cache has compiled patterns by their text.
var cache = struct {
	sync.Mutex
	compiled map[string]*regexp2.Regexp
	bytes    int
}{compiled: map[string]*regexp2.Regexp{}}

// CheckPattern returns why a policy cannot have a pattern, or nil.
func CheckPattern(pattern string) error {
	_, err := compile(pattern)
	return err
}

func compile(pattern string) (*regexp2.Regexp, error) {
	if len(pattern) > maxPatternBytes {
		return nil, fmt.Errorf("it has more than %d bytes", maxPatternBytes)
	}
	cache.Lock()
	defer cache.Unlock()
	if re := cache.compiled[pattern]; re != nil {
		return re, nil
	}
	re, err := newRegexp(pattern, quickMatchTime)
	if err != nil {
		return nil, err
	}
	cache.bytes += len(pattern)
	for other := range cache.compiled {
		if len(cache.compiled) < maxCached && cache.bytes <= maxCachedBytes {
			break
		}
		delete(cache.compiled, other)
		cache.bytes -= len(other)
	}
	cache.compiled[pattern] = re
	return re, nil
}

func newRegexp(pattern string, timeout time.Duration) (*regexp2.Regexp, error) {
	re, err := regexp2.Compile(string(bytesAsRunes(pattern)), regexp2.RE2) // which limits \w and \d to ASCII
	if err == nil {
		re.MatchTimeout = timeout
	}
	return re, err
}

// Match reports whether a pattern matches a name. It fails after the deadline.
func Match(deadline time.Time, pattern, name string) (bool, error) {
	return match(deadline, pattern, bytesAsRunes(name))
}

func match(deadline time.Time, pattern string, name []rune) (bool, error) {
	re, err := compile(pattern)
	if err != nil {
		return false, err
	}
	ok, err := re.MatchRunes(name)
	if errors.Is(err, regexp2.ErrMatchTimeout) {
		ok, err = matchSlowly(min(time.Until(deadline), maxMatchTime), pattern, name)
	}
	if err != nil || time.Now().After(deadline) {
		return false, errTooSlow
	}
	return ok, nil
}

func matchSlowly(limit time.Duration, pattern string, name []rune) (bool, error) {
	begin := time.Now()
	select {
	case slowTurn <- struct{}{}:
		defer func() { <-slowTurn }()
	case <-time.After(limit):
		return false, errTooSlow
	}
	re, err := newRegexp(pattern, limit-time.Since(begin))
	if err != nil {
		return false, err
	}
	return re.MatchRunes(name)
}

// bytesAsRunes makes a character of each byte, because RabbitMQ matches bytes.
func bytesAsRunes(text string) []rune {
	runes := make([]rune, len(text))
	for i := range runes {
		runes[i] = rune(text[i])
	}
	return runes
}
