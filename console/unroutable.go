package console

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
)

// withoutRepaired returns the unroutable messages of a sample, except those that a binding is known to match now.
func (s *sample) withoutRepaired(ctx context.Context, conn *client.Conn) (open []status.Unroutable) {
	for _, u := range s.unroutable {
		if strings.HasPrefix(u.Page, "exchanges/") || (u.Page == "" && s.traffic.byName != nil) {
			switch e, err := conn.Exchange(ctx, u.Name); {
			case errors.Is(err, client.ErrNotFound):
				_, err = conn.Topic(ctx, u.Name)
				u.Page, u.Missing = "", errors.Is(err, client.ErrNotFound)
			case err == nil && status.IsSNSTopic(&e):
				u.SNS = true
			case err == nil:
				var repaired bool
				if repaired, u.Checked = checkRepair(ctx, conn, &e, u); repaired {
					continue
				}
				u.Type = e.Type
			}
		}
		open = append(open, u)
	}
	return open
}

// checkRepair reports whether the unroutable messages would reach a queue now, and whether that answer is certain.
// It does not compare headers, and does not follow messages into other exchanges.
func checkRepair(ctx context.Context, conn *client.Conn, e *client.ExchangeInfo, u status.Unroutable) (repaired, certain bool) {
	fanout, keys := e.Type == client.ExchangeFanout, u.Keys()
	if !fanout && !routesByKey(e.Type) {
		return false, false
	}
	hasKeys := len(keys) > 0 && !slices.ContainsFunc(u.Senders, func(sender client.Use) bool { return sender.MoreKeys })
	// After an error, the other bindings count as hidden.
	bindings, _, _ := collect(conn.Bindings(ctx, client.BindingFilter{Source: e.Name}), func(b client.BindingInfo) client.BindingInfo { return b })
	certain = (fanout || hasKeys) && len(bindings) == e.Bindings && e.Alternate == ""
	for _, b := range bindings {
		switch {
		case b.Stopped:
		case b.ToExchange:
			certain = false
		case fanout, e.Type == client.ExchangeTopic && b.Key == "#":
			return true, true
		default:
			keys = slices.DeleteFunc(keys, func(key string) bool { return keyMatches(e.Type, b.Key, key) })
		}
	}
	if !fanout && hasKeys && len(keys) == 0 {
		return true, true
	}
	return false, certain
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
