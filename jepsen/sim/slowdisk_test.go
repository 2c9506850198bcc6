package sim

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/jepsen/sim/disk"
)

// TestSlowLeaderTransfersLeadership: a node with a slow disk transfers its
// leadership, once, and the new leader stays while its confirms are fast. No publish
// fails.
func TestSlowLeaderTransfersLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDecisions(1)
		d.nodes, d.group = 3, cluster.GroupOptions{}
		logger := slog.New(slog.DiscardHandler)
		if *debug {
			logger = slog.New(slog.NewTextHandler(os.Stdout, nil))
		}
		w := newWorld(d, newTrace(nil), logger)
		end := make(chan struct{})
		for _, h := range w.Hosts {
			go h.run(end)
			h.do(func() { h.wanted = true })
		}
		defer func() {
			close(end)
			for _, h := range w.Hosts {
				<-h.gone
			}
			time.Sleep(bubbleEnds)
		}()
		for w.leader(0) == nil {
			time.Sleep(time.Second)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		conn, err := client.Dial(ctx, w.url(0), client.WithDialer(w.Network.Host(clients).Dial))
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := conn.Close(); err != nil {
				t.Error(err)
			}
		}()
		if err := conn.CreateQueue(ctx, "q", client.QueueSettings{}); err != nil {
			t.Fatal(err)
		}

		slow := w.leader(0)
		slow.disks[0].SetFaults(disk.Faults{Slow: 400 * time.Millisecond})
		leaders := []string{slow.Name}
		var last time.Duration
		for began := time.Now(); time.Since(began) < 3*time.Minute; time.Sleep(200 * time.Millisecond) {
			at := time.Now()
			if _, err := conn.Publish(ctx, "q", client.Message{Body: []byte("x")}); err != nil {
				t.Fatal(err)
			}
			last = time.Since(at)
			if l := w.leader(0); l != nil && l.Name != leaders[len(leaders)-1] {
				leaders = append(leaders, l.Name)
				t.Logf("%s leads after %v", l.Name, time.Since(began))
			}
		}
		if len(leaders) != 2 || last > 100*time.Millisecond {
			t.Errorf("leaders %v, the last confirm took %v", leaders, last)
		}
		if got := slow.life.Load().broker.Warnings(0); !slices.Equal(got, []string{"slow_disk"}) {
			t.Errorf("warnings of the slow node: %v", got)
		}
	})
}
