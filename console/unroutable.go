package console

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
)

// repairs follows the exchanges with unroutable messages from sample to sample, by name.
type repairs map[string]repair

type repair struct {
	dropped     time.Time // when the last message was unroutable
	before, now int       // bindings in the sample before that message, and in the last sample
	done        bool
}

// next removes the exchanges that have got a binding for their unroutable messages from s.unroutable, and
// the links to deleted exchanges. It returns the repairs for the next sample.
func (last repairs) next(ctx context.Context, conn *client.Conn, s *sample) repairs {
	next := repairs{}
	var open []status.Unroutable
	for _, u := range s.unroutable {
		r, known := last[u.Name]
		again := !u.Last.Equal(r.dropped)
		if strings.HasPrefix(u.Page, "exchanges/") && (again || !r.done) {
			switch e, err := conn.Exchange(ctx, u.Name); {
			case errors.Is(err, client.ErrNotFound):
				u.Page = ""
			case err == nil:
				if !known {
					r.before = e.Bindings
				} else if again {
					r.before = r.now
				}
				r.dropped, r.now, known, again = u.Last, e.Bindings, true, false
				r.done = isRepaired(ctx, conn, &e, u.Keys(), r.now > r.before)
			}
		}
		if known {
			next[u.Name] = r
		}
		if again || !r.done {
			open = append(open, u)
		}
	}
	s.unroutable = open
	return next
}

// isRepaired reports whether each key of the unroutable messages matches a binding now. If the keys are not
// known, or the exchange ignores them, a new binding counts as the repair.
func isRepaired(ctx context.Context, conn *client.Conn, e *client.ExchangeInfo, keys []string, hasNewBinding bool) bool {
	if len(keys) == 0 || !routesByKey(e.Type) {
		return hasNewBinding
	}
	// After an error, the other bindings do not count.
	bindings, _, _ := collect(conn.Bindings(ctx, client.BindingFilter{Source: e.Name}), func(b client.BindingInfo) client.BindingInfo { return b })
	for _, b := range bindings {
		if !b.Stopped && (!b.ToExchange || hasNewBinding) { // an older binding to an exchange has led to no queue
			keys = slices.DeleteFunc(keys, func(key string) bool { return keyMatches(e.Type, b.Key, key) })
		}
	}
	return len(keys) == 0
}

func routesByKey(t client.ExchangeType) bool {
	return t == client.ExchangeDirect || t == client.ExchangeTopic
}

// keyMatches reports whether a routing key matches the key of a binding from a direct or topic exchange.
func keyMatches(t client.ExchangeType, pattern, key string) bool {
	if t != client.ExchangeTopic || pattern == "" {
		return pattern == key
	}
	var words []string
	if key != "" {
		words = strings.Split(key, ".")
	}
	matched := make([]bool, len(words)+1) // whether the pattern so far matches that many words
	matched[0] = true
	for part := range strings.SplitSeq(pattern, ".") {
		next := make([]bool, len(matched))
		for i := range next {
			if part == "#" {
				next[i] = matched[i] || (i > 0 && next[i-1])
			} else {
				next[i] = i > 0 && matched[i-1] && (part == "*" || part == words[i-1])
			}
		}
		matched = next
	}
	return matched[len(words)]
}
