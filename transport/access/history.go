package access

import (
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// MayOnHistory reports whether a user has a right on a history. A pattern that does not spell its suffix counts only
// with the same right on the source: otherwise "orders.>" would give the messages of the queue "orders".
func (r *Rules) MayOnHistory(user string, verb Verb, history string) bool {
	onSource := r.May(user, verb, strings.TrimSuffix(history, api.HistorySuffix))
	return r.users[user].has(verb, func(granted string) bool {
		return allows(granted, history) && (onSource || strings.HasSuffix(granted, api.HistorySuffix))
	})
}
