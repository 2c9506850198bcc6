//go:build linux && long && e2e

package jepsen

import (
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

var gapFreezes = flag.Int("gap-freezes", 1, "leaders that the gap test freezes, without shards and again with them")

const (
	// freezeMedian is the documented limit. It is checked from gapKillsMin freezes on.
	freezeMedian = 3 * time.Second
	probePause   = 50 * time.Millisecond // between the publishes of one client
)

// The gap is the longest time without a confirm or a delivery after the leader freezes. Go clients are
// connected to the leader. Other clients count if they are connected to another node.
func TestGapAtLeaderFreeze(t *testing.T) {
	for _, shard := range []string{"main", "gap"} {
		t.Run(shard, func(t *testing.T) {
			p := startProbes(t, shard)
			gaps := map[string][]time.Duration{}
			for i := range *gapFreezes {
				// The freezes are spread evenly over the 2 s between the heartbeats of an idle client.
				time.Sleep(time.Second + 2*time.Second*time.Duration(i)/time.Duration(*gapFreezes))
				victim := p.leaderOf(shard)
				require.NoError(t, victim.Process().Pause())
				for _, x := range p.measure(victim) {
					gaps[x.kind] = append(gaps[x.kind], x.gap.Round(time.Millisecond))
				}
				require.NoError(t, victim.Process().Resume())
				require.NoError(t, p.cluster.Settled(p.ctx, p.admin))
				p.measure(nil)
			}
			for _, kind := range slices.Sorted(maps.Keys(gaps)) {
				all := slices.Sorted(slices.Values(gaps[kind]))
				median := all[len(all)/2]
				t.Logf("%-20s median %v, longest %v", kind, median, all[len(all)-1])
				if *gapFreezes >= gapKillsMin && median > freezeMedian {
					t.Errorf("%s: the median is above %v", kind, freezeMedian)
				}
			}
		})
	}
}

// probe is what one client has seen since the start of a measurement.
type probe struct {
	kind    string
	node    *nodes.Node // nil: it follows the leader
	missing int         // successes
	last    time.Time
	gap     time.Duration
}

// probes is a cluster with clients of every kind.
type probes struct {
	*stage
	queues  int
	idle    []string // queues that get one message in each measurement
	running sync.WaitGroup

	mu  sync.Mutex
	all []*probe
}

func startProbes(t *testing.T, shard string) *probes {
	var apis [3]string
	for i := range apis {
		_, addr, err := ports.Free()
		require.NoError(t, err)
		apis[i] = addr
	}
	o := nodes.Options{Addresses: nodes.LoopbackWithAMQP, ArgsOf: func(i int) []string { return []string{"--api", apis[i]} }}
	p := &probes{stage: startFor(t, o, stageMax+time.Duration(*gapFreezes)*15*time.Second)}
	t.Cleanup(p.running.Wait)
	if shard != "main" {
		_, err := p.admin.CreateShard(p.ctx, shard, client.ShardSettings{})
		require.NoError(t, err)
	}
	for i, n := range p.cluster.Nodes() {
		p.startGo(p.cluster.URL(i))
		p.startAMQP(n)
		p.startHTTP(n, "http://"+apis[i])
		p.startSQS(n, "http://"+apis[i])
	}
	p.measure(nil)
	return p
}

func (p *probes) leaderOf(shard string) (leader *nodes.Node) {
	if shard == "main" {
		return p.leader()
	}
	p.await(func() bool {
		if layout, err := p.admin.Shards(p.ctx); err == nil {
			leader = p.cluster.Node(layout.Named(shard)[0].Leader)
		}
		return leader != nil
	}, "the leader of the shard")
	return leader
}

// measure waits until all clients work, except those at the frozen node, and returns their gaps.
func (p *probes) measure(frozen *nodes.Node) (seen []probe) {
	p.mu.Lock()
	for _, x := range p.all {
		x.last, x.gap, x.missing = time.Now(), 0, 4 // the first may have been on their way
		if strings.HasSuffix(x.kind, "idle") {
			x.missing = 1
		}
	}
	p.mu.Unlock()
	for _, queue := range p.idle {
		p.running.Go(func() { _, _ = p.admin.Publish(p.ctx, queue, client.Message{}) }) // its consumer is the check
	}
	p.await(func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		seen = nil
		for _, x := range p.all {
			if frozen == nil || x.node != frozen {
				seen = append(seen, *x)
			}
		}
		return !slices.ContainsFunc(seen, func(x probe) bool { return x.missing > 0 })
	}, "all clients")
	return seen
}

// add returns the function with which a new client reports each success.
func (p *probes) add(kind string, n *nodes.Node) (succeeded func()) {
	x := &probe{kind: kind, node: n}
	p.all = append(p.all, x)
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		x.gap, x.last, x.missing = max(x.gap, time.Since(x.last)), time.Now(), x.missing-1
	}
}

// repeat runs a client until the test ends.
func (p *probes) repeat(kind string, n *nodes.Node, pause time.Duration, try func() bool) {
	succeeded := p.add(kind, n)
	p.running.Go(func() {
		for ; p.ctx.Err() == nil; time.Sleep(pause) {
			if try() {
				succeeded()
			}
		}
	})
}

func (p *probes) newQueue() string {
	p.queues++
	name := fmt.Sprint("gap.", p.queues)
	require.NoError(p.t, p.admin.CreateQueue(p.ctx, name, client.QueueSettings{}))
	return name
}

func (p *probes) idleQueue() string {
	name := p.newQueue()
	p.idle = append(p.idle, name)
	return name
}

func (p *probes) startGo(url string) {
	queue, conn := p.newQueue(), p.dial(url)
	p.repeat("Go publisher", nil, probePause, func() bool {
		_, err := conn.Publish(p.ctx, queue, client.Message{})
		return err == nil
	})
	for kind, queue := range map[string]string{"Go consumer": queue, "Go consumer, idle": p.idleQueue()} {
		succeeded := p.add(kind, nil)
		_, err := p.dial(url).Consume(p.ctx, queue, func(context.Context, *client.Delivery) error { succeeded(); return nil })
		require.NoError(p.t, err)
	}
}

func (p *probes) startAMQP(n *nodes.Node) {
	channel := func() *amqp.Channel {
		conn, err := amqp.Dial("amqp://" + n.AMQP())
		require.NoError(p.t, err)
		p.t.Cleanup(func() { _ = conn.CloseDeadline(time.Now().Add(time.Second)) })
		ch, err := conn.Channel()
		require.NoError(p.t, err)
		return ch
	}
	queue, ch := p.newQueue(), channel()
	require.NoError(p.t, ch.Confirm(false))
	p.repeat("AMQP publisher", n, probePause, func() bool {
		confirm, err := ch.PublishWithDeferredConfirm("", queue, false, false, amqp.Publishing{})
		return err == nil && confirm.Wait()
	})
	for kind, queue := range map[string]string{"AMQP consumer": queue, "AMQP consumer, idle": p.idleQueue()} {
		deliveries, err := channel().Consume(queue, "", false, false, false, false, nil)
		require.NoError(p.t, err)
		p.repeat(kind, n, time.Millisecond, func() bool {
			d, ok := <-deliveries
			return ok && d.Ack(false) == nil
		})
	}
}

var leaseHandle = regexp.MustCompile(`"(?:handle|ReceiptHandle)":"([^"]+)"`)

// post sends a request, for SQS if it has an action. It returns the handle in the answer, if any.
func (p *probes) post(url, action, body string) (handle string, ok bool) {
	req, err := http.NewRequestWithContext(p.ctx, http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return "", false
	}
	if action != "" {
		req.Header = http.Header{"X-Amz-Target": {"AmazonSQS." + action}, "Content-Type": {"application/x-amz-json-1.0"}}
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", false
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if found := leaseHandle.FindSubmatch(answer); found != nil {
		handle = string(found[1])
	}
	if resp.StatusCode >= 300 {
		p.t.Logf("%s %s: %s", url, action, answer)
	}
	return handle, err == nil && resp.StatusCode < 300
}

func (p *probes) startHTTP(n *nodes.Node, api string) {
	queue := api + "/v1/queues/" + p.newQueue()
	p.repeat("HTTP publisher", n, probePause, func() bool {
		_, ok := p.post(queue+"/messages", "", "x")
		return ok
	})
	p.repeat("HTTP consumer", n, probePause/5, func() (ok bool) {
		if handle, _ := p.post(queue+"/take?wait_ms=20000", "", ""); handle != "" {
			_, ok = p.post(api+"/v1/leases/"+handle+"/ack", "", "")
		}
		return ok
	})
}

func (p *probes) startSQS(n *nodes.Node, api string) {
	queue := `{"QueueUrl":"` + api + "/000000000000/" + p.newQueue() + `",`
	p.repeat("SQS publisher", n, probePause, func() bool {
		_, ok := p.post(api, "SendMessage", queue+`"MessageBody":"x"}`)
		return ok
	})
	p.repeat("SQS consumer", n, probePause/5, func() (ok bool) {
		if handle, _ := p.post(api, "ReceiveMessage", queue+`"WaitTimeSeconds":20}`); handle != "" {
			_, ok = p.post(api, "DeleteMessage", queue+`"ReceiptHandle":"`+handle+`"}`)
		}
		return ok
	})
}
