//go:build e2e

package main

import (
	"bytes"
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// The services and the live shop are this program again.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && (os.Args[1] == "service" || os.Args[1] == "shop") {
		main()
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// A short run with real nodes and services, a failing provider, a new service and a killed leader.
func TestRun(t *testing.T) {
	ferry, err := nodes.Build(t.TempDir())
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var out bytes.Buffer
	r, err := run(ctx, options{
		ferry: ferry, seed: 1, count: 120, length: 2 * time.Second, out: &out, replicas: 1, paymentRate: 100,
		faults: []fault{
			{percent: 15, inject: (*shop).breakMail, parallel: true},
			{percent: 40, inject: startLoyaltyAfterAnOrder},
			{percent: 50, inject: (*shop).killLeader},
		},
		nodeDown: 500 * time.Millisecond, mailDown: 200 * time.Millisecond, closeByHand: true,
	})
	t.Log(out.String())
	require.NoError(t, err)
	require.Empty(t, r.errors)
	require.Equal(t, 120, r.placed)
	require.Equal(t, r.placed, r.shipped+r.dead)
	require.Positive(t, r.dead)
	require.Positive(t, r.calls.refused)
	require.Positive(t, r.replay.Published)
}

func startLoyaltyAfterAnOrder(s *shop, ctx context.Context) error {
	if err := s.await(ctx, "an accepted order", func(all map[string]client.QueueInfo) bool { return all[orders.Checkout].Acked > 0 }); err != nil {
		return err
	}
	return s.startLoyalty(ctx)
}
