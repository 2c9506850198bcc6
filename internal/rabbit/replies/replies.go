// Package replies decides which users see the queues of direct reply-to.
package replies

import (
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Hidden reports whether lists must leave out a queue because it has another user's direct replies.
// Every responder may publish to such queues, so only the random name protects the replies from forgery.
func Hidden(u *access.User, queue string) bool {
	rest, isReply := strings.CutPrefix(queue[len(vhost.PrefixOf(queue)):], vhost.DirectReplyTo+".")
	return isReply && !u.May(access.Look, access.All) && (u == nil || !strings.HasPrefix(rest, u.Name+"."))
}
