package definitions

import (
	"encoding/json"
	"slices"
)

// isRabbitMQ reports whether a file has the definitions that RabbitMQ exports, of a whole broker or of
// one virtual host.
func isRabbitMQ(text []byte) bool {
	var top map[string]json.RawMessage
	if json.Unmarshal(text, &top) != nil {
		return false
	}
	return slices.ContainsFunc([]string{"rabbit_version", "rabbitmq_version", "vhosts", "policies"}, func(key string) bool { return top[key] != nil })
}

func readRabbitMQ(r *reader, _ []byte, _ *Document) {
	r.failf(0, "these are definitions of RabbitMQ: write them as `ferry export` prints them")
}
