package docs

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestGoNamesOfPagesExist checks the names of package client in the text of pages.
func TestGoNamesOfPagesExist(t *testing.T) {
	names := declared(t, "../client")
	of := map[string]string{"client": "", "conn": "Conn.", "consumer": "Consumer.", "d": "Delivery."}
	for _, page := range []string{"../README.md", "guides/go-client.md", "reference/queue-settings.md", "reference/semantics.md", "guides/work-queues.md", "guides/retries.md", "guides/dead-letters.md", "guides/publish-subscribe.md", "guides/request-reply.md", "guides/ordering.md", "guides/ttl-and-delays.md", "guides/exactly-once.md", "guides/backpressure.md", "reference/errors.md"} {
		uses := regexp.MustCompile(`\b(client|conn|consumer|d)\.([A-Z]\w+)`).FindAllStringSubmatch(read(t, page), -1)
		require.NotEmpty(t, uses, page)
		for _, use := range uses {
			embedded := use[1] == "d" && names["Message."+use[2]]
			assert.True(t, names[of[use[1]]+use[2]] || embedded, "%s: there is no %s", page, use[0])
		}
	}
}
