package declaration

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Losses describes the messages that a change of policies would delete in a virtual host, or no longer keep.
func Losses(ctx context.Context, conn *client.Conn, v vhost.Name, change func(*access.Extras)) (losses []string, _ error) {
	x, err := conn.Extras(ctx)
	if err != nil {
		return nil, err
	}
	var set access.Extras
	change(&set)
	change(&x)
	var dropping []string
	var failed error
	err = Updates(ctx, conn, &x, &x, &set, v.Prefix(), v.Has, func(u *Update) {
		if len(u.flags) == 0 || failed != nil {
			return
		}
		name := vhost.Original(u.Native, u.Queue.Labels)
		if u.was.Rules.DeadLetterRoute.Set && u.Queue.DeadLetterRoute == nil && u.Queue.DropDeadLetters {
			dropping = append(dropping, name)
		}
		if plan, err := settings.Pick(&u.Queue, u.flags...).Plan(ctx, conn, u.was); err == nil {
			for _, text := range plan.Losses {
				losses = append(losses, fmt.Sprintf("queue %q: %s", name, text))
			}
		} else if !errors.Is(err, client.ErrNotFound) {
			failed = err
		}
	})
	if len(dropping) > 0 {
		losses = append(losses, fmt.Sprintf("%s, such as %q, will have no dead-letter exchange, and delete rejected and expired messages",
			api.Count(len(dropping), "queue"), dropping[0]))
	}
	return losses, cmp.Or(err, failed)
}
