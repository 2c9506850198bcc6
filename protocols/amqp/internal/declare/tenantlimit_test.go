package declare_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

const twoForEachTenant = `{"fair":true,"tenant-max-leased":2}`

// The slow jobs never end, so without the limit no other job would start.
func TestASlowTenantLeavesWorkersForTheOthers(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	setPolicy(t, n.Conn, "", twoForEachTenant)
	c := newPolicyClient(t, n, "")
	run(t, c.Channel, queue("amqp", durable))
	_, err := n.Conn.CreateQueueWithOptions(t.Context(), "go", client.QueueSettings{Fair: true}, client.QueueOptions{TenantMaxLeased: 2})
	require.NoError(t, err)

	started := make(chan string, 100)
	work := func(body []byte) {
		started <- string(body)
		if string(body) == "slow" {
			<-t.Context().Done()
		}
	}
	for range 4 {
		ch := n.Channel()
		require.NoError(t, ch.Qos(1, 0, false))
		deliveries, err := ch.Consume("amqp", "", false, false, false, false, nil)
		require.NoError(t, err)
		go func() {
			for d := range deliveries {
				work(d.Body)
				_ = d.Ack(false) // it fails at the end of the test
			}
		}()
	}
	_, err = n.Conn.Consume(t.Context(), "go", func(_ context.Context, d *client.Delivery) error {
		work(d.Body)
		return nil
	}, client.WithConcurrency(4))
	require.NoError(t, err)

	for _, name := range []string{"amqp", "go"} {
		send := func(tenant string) {
			require.NoError(t, c.Publish("", name, false, false, amqp.Publishing{Body: []byte(tenant), Headers: amqp.Table{"ferry-tenant": tenant}}))
		}
		expect := func(tenant string) {
			select {
			case got := <-started:
				require.Equal(t, tenant, got, name)
			case <-time.After(amqptest.Patience):
				t.Fatalf("%s: no job of the tenant %s has started", name, tenant)
			}
		}
		for range 10 {
			send("slow")
		}
		expect("slow")
		expect("slow")
		begin := time.Now()
		for i := range 20 {
			send(fmt.Sprint(i % 5))
			expect(fmt.Sprint(i % 5))
		}
		t.Logf("%s: 20 jobs of other tenants took %v", name, time.Since(begin))

		_, got, err := c.Get(name, false)
		require.NoError(t, err)
		assert.False(t, got, "a get passes the limit")
		why, err := n.Conn.Explain(t.Context(), name)
		require.NoError(t, err)
		assert.Contains(t, fmt.Sprint(why), `1 tenant must wait at the limit of 2 leased messages (--tenant-max-leased); the first is "slow". Celery tasks that wait`)
	}
}

func TestTheLowerTenantLimitOfTwoPoliciesApplies(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("q", durable))
	setOperatorPolicy(t, n, "/", "", `{"tenant-max-leased":5}`)
	setPolicy(t, n.Conn, "", twoForEachTenant)
	assert.EqualValues(t, 2, infoOf(t, n, "q").Rules.TenantMaxLeased)
	assert.ErrorContains(t, declaration.SetPolicy(t.Context(), n.Conn, policyFor("", `{"tenant-max-leased":-1}`)), "tenant-max-leased")
}

func TestAnExportOfAnOlderClientLeavesTheTenantLimitAsItIs(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	setPolicy(t, n.Conn, "", twoForEachTenant)
	run(t, n.Channel(), queue("q", durable))
	const key = "\n    tenant-max-leased: "
	file := exported(t, n)
	require.Contains(t, file, key+"2")
	older := strings.Replace(file, key+"2", "", 1)
	assert.Empty(t, applyFile(t, n, older))

	for _, own := range []uint64{0, 7} {
		applyFile(t, n, strings.Replace(file, key+"2", fmt.Sprint(key, own), 1))
		applyFile(t, n, older)
		assert.Equal(t, own, infoOf(t, n, "q").Rules.TenantMaxLeased)
	}
}
