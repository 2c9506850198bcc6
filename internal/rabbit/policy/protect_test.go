package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestTheAdvisedCommandDisplacesNoPolicy(t *testing.T) {
	const (
		queue  = "vhost.shop.jobs"
		all    = ` '.*' '{"retry":"exponential","failure-limit":10,"breaker":true,"keep-rejected":true}' --operator --vhost shop`
		update = "ferry queue update vhost.shop.jobs --retry exponential"
	)
	labels := map[string]string{vhost.DeclarationLabel: `{"durable":true}`}
	for _, c := range []struct {
		has              access.Policy
		definition, want string
	}{
		{access.Policy{Name: "protect"}, `{"dead-letter-exchange":"x"}`, "ferry policy set protect" + all},
		{access.Policy{Name: "protect", Operator: true, Pattern: "^other"}, `{}`, "ferry policy set protect-2" + all + " --priority -1"},
		{access.Policy{Name: "quorum", Operator: true, Priority: -4}, `{"delivery-limit":3}`, "ferry policy set protect" + all + " --priority -5"},
		{access.Policy{Name: "-it's", Operator: true, Pattern: "^jobs$", Priority: 7, ApplyTo: "queues"}, `{"failure-limit":3,"max-length":5}`,
			`ferry policy set --operator --vhost shop --apply-to queues --priority 7 -- '-it'\''s' '^jobs$' ` +
				`'{"failure-limit":3,"max-length":5,"retry":"exponential","breaker":true,"keep-rejected":true}'`},
		{access.Policy{Name: "drops", Operator: true, Pattern: ".*"}, `{"drop-dead-letters":true}`,
			`ferry policy set drops '.*' '{"drop-dead-letters":true,"retry":"exponential","failure-limit":10,"breaker":true}' --operator --vhost shop`},
		{access.Policy{Name: "overridden", Operator: true}, `{"retry":"fixed"}`, update},
		{access.Policy{Name: "zero byte", Operator: true, Pattern: "\x00|"}, `{}`, update},
	} {
		c.has.Vhost, c.has.Definition = "shop", []byte(c.definition)
		assert.Equal(t, c.want, ProtectCommand(&access.Extras{Policies: []access.Policy{c.has}}, queue, labels).String())
	}
	assert.Equal(t, update, ProtectCommand(&access.Extras{}, queue, nil).String(), "no policy applies to a native queue")
	assert.Equal(t, update, ProtectCommand(nil, queue, labels).String())
}
