package management_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/transport/access"
)

// leaveWhenStored calls change with a context that ends as soon as the policies have changed.
func (c tool) leaveWhenStored(change func(context.Context)) {
	policies := func() string {
		x, err := c.node.Conn.Extras(c.Context())
		require.NoError(c, err)
		return fmt.Sprint(x.Policies)
	}
	ctx, leave := context.WithCancel(c.Context())
	before, done := policies(), make(chan struct{})
	go func() {
		defer close(done)
		defer leave()
		change(ctx)
	}()
	for ctx.Err() == nil && policies() == before {
		time.Sleep(time.Millisecond)
	}
	leave()
	<-done
	require.NotEqual(c, before, policies())
}

// Each of these changes can delete messages, so the leader does not finish it.
func TestAnAcceptedChangeOfPoliciesOutlastsItsClient(t *testing.T) {
	c, n := start(t)
	c.importQueues("/", 300)
	for _, x := range []struct{ method, path, body string }{
		{"PUT", "/api/policies/%2F/p", `{"pattern": "", "definition": {"dead-letter-exchange": "amq.fanout"}}`},
		{"DELETE", "/api/policies/%2F/p", ""},
		{"POST", "/v1/definitions", `policies: [{name: p, pattern: ^q, definition: {max-length: 5}}]`},
	} {
		r, err := http.NewRequest(x.method, c.node.URL+x.path, strings.NewReader(x.body))
		require.NoError(t, err)
		c.leaveWhenStored(func(ctx context.Context) {
			if answer, err := http.DefaultClient.Do(r.WithContext(ctx)); err == nil {
				_ = answer.Body.Close()
			}
		})
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			differences, err := declaration.Differences(t.Context(), n.Conn, "")
			require.NoError(c, err)
			require.Empty(c, differences)
		}, time.Minute, 100*time.Millisecond, x.method+" "+x.path)
	}
}

func TestAnInterruptedCommandSaysThatThePolicyIsChanged(t *testing.T) {
	c, n := start(t)
	c.importQueues("/", 300)
	var err error
	for limit := 1; err == nil || !strings.Contains(err.Error(), "the policy is changed"); limit++ { // it can end earlier, or succeed
		require.Less(t, limit, 100)
		c.leaveWhenStored(func(ctx context.Context) {
			err = declaration.SetPolicy(ctx, n.Conn, access.Policy{Vhost: "/", Name: "p", Definition: fmt.Appendf(nil, `{"max-length":%d}`, limit)})
		})
		require.NotContains(t, fmt.Sprint(err), "nothing was applied")
	}
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorContains(t, err, "interrupted")
}

func TestADeletedVhostLeavesNoAlternateOfAStandardExchange(t *testing.T) {
	c, _ := start(t)
	c.want(201, "PUT vhosts/shop")
	c.want(201, `PUT policies/shop/p {"pattern": ".*", "definition": {"alternate-exchange": "ae"}}`)
	alternate := func() string {
		e, err := c.node.Conn.Exchange(t.Context(), "vhost.shop.amq.topic")
		require.NoError(t, err)
		return e.Alternate
	}
	require.Equal(t, "vhost.shop.ae", alternate())
	c.want(204, `PUT exchanges/shop/amq.topic {"type": "topic", "durable": true}`)
	c.want(204, "DELETE vhosts/shop")
	assert.Empty(t, alternate())
	c.want(404, "GET vhosts/shop")
}
