package webhost

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOnlyNamesThatNoWebsiteCanHaveAreKnown(t *testing.T) {
	for host, known := range map[string]bool{
		"10.0.0.7:7702": true, "[::1]:7702": true, "LOCALHOST": true, "rabbitmq:15672": true, "shop_queue_1": true, "Ferry.example:80": true,
		"foreign.example": false, "rabbitmq.foreign.example:15672": false, "example.": false,
	} {
		assert.Equal(t, known, Known(host, []string{"ferry.example"}), host)
	}
}
