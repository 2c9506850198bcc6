//go:build linux && access && gap

package access

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

var gapKills = flag.Int("gap-kills", 15, "leaders that are killed in each of both clusters")

const (
	crowdSize = 2000
	// crowdReturn is the time after a kill in which idle clients connect again, with TLS on two cores.
	crowdReturn = 6500 * time.Millisecond
)

// The gap is the longest time between two confirms of one producer, from the death of the leader until
// 2,000 other clients are back. Each of them has a session, and every second one a waiting consumer. They
// run in another process, so that they do not share a scheduler with the producer.
func TestGapWithTLSAndUsersIsAtMostAFifthLonger(t *testing.T) {
	if url := os.Getenv("CROWD_URL"); url != "" {
		runCrowd(t, url, os.Getenv("CROWD_CREDENTIALS"))
	}
	var plain, secured time.Duration
	require.True(t, t.Run("plain", func(t *testing.T) { plain = medianGap(t, false) }))
	require.True(t, t.Run("secured", func(t *testing.T) { secured = medianGap(t, true) }))
	ratio := secured.Seconds() / plain.Seconds()
	t.Logf("median of %d kills: plain %v, secured %v, ratio %.2f", *gapKills, plain, secured, ratio)
	require.LessOrEqual(t, ratio, 1.2)
}

func medianGap(t *testing.T, secured bool) time.Duration {
	c := startCluster(t, nodes.Options{Secure: secured})
	c.createQueues("orders", "idle")
	credentials := ""
	if secured {
		credentials = c.AddUser(c.t, "service", "--publish", "orders", "--consume", "idle")
	}
	crowd := exec.Command(os.Args[0], "-test.run=^TestGapWithTLS")
	crowd.Env = []string{"CROWD_URL=" + c.URL(0), "CROWD_CREDENTIALS=" + credentials}
	background(t, crowd)
	c.awaitCrowd()
	p := produce(t, dial(t, c.URL(0), credentials), "orders", "shop")
	var gaps []time.Duration
	for range *gapKills {
		p.continues()
		victim := c.leader()
		p.gap.Store(0)
		killed := time.Now()
		require.NoError(t, victim.Kill())
		time.Sleep(crowdReturn)
		back := c.awaitCrowd().Sub(killed).Round(100 * time.Millisecond)
		p.continues()
		gaps = append(gaps, time.Duration(p.gap.Load()).Round(time.Millisecond))
		t.Logf("killed %s: gap %v, the last client was back after %v", victim.Name, gaps[len(gaps)-1], back)
		c.restart(victim)
	}
	slices.Sort(gaps)
	return gaps[len(gaps)/2]
}

// awaitCrowd waits until every client of the crowd has attached its session. It returns when the last
// one has connected.
func (c *cluster) awaitCrowd() (last time.Time) {
	await(c.t, patience, fmt.Sprint(crowdSize, " clients"), func() bool {
		time.Sleep(200 * time.Millisecond) // the list costs the nodes time
		attached := 0
		for i, err := range c.admin.Connections(step(c.t)) {
			if err == nil && i.Name == "crowd" && i.Sessions > 0 {
				attached++
				if i.Since.After(last) {
					last = i.Since
				}
			}
		}
		return attached >= crowdSize
	})
	return last
}

// runCrowd connects the clients, and waits until its process is killed.
func runCrowd(t *testing.T, url, credentials string) {
	var all errgroup.Group
	all.SetLimit(32)
	for i := range crowdSize {
		all.Go(func() error {
			conn, err := client.Dial(t.Context(), url, client.WithCredentials(credentials), client.WithName("crowd"))
			switch {
			case err != nil:
			case i%2 == 0:
				_, err = conn.Publish(t.Context(), "orders", client.Message{})
			default:
				_, err = conn.Consume(t.Context(), "idle", func(context.Context, *client.Delivery) error { return nil })
			}
			return err
		})
	}
	require.NoError(t, all.Wait())
	select {}
}
