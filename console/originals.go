package console

import (
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// originalName returns how AMQP programs know an exchange, or "" if that is its native name.
func originalName(native string, labels map[string]string) string {
	name := vhost.Original(native, labels)
	switch v := vhost.Of(native); {
	case name == native:
		return ""
	case v != vhost.Default:
		return name + " in vhost " + string(v)
	}
	return name
}

// title returns how pages show a queue of which they know only the native name. The name behind a hash comes
// from the sample of any user, because a user who sees the name of a queue may read its labels.
func (s *samplers) title(native string) string {
	if vhost.IsHashed(strings.TrimSuffix(native, api.DeadLetterSuffix)) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, u := range s.byUser {
			if q := u.last().queue(native); q != nil {
				return q.Title()
			}
		}
	}
	return vhost.Title(native, "")
}

// title returns the title of a queue, safe to show.
func (c *caller) title(queue string) string { return shown(c.console.samplers.title(queue)) }
