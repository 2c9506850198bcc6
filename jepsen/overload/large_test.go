//go:build e2e && upgrade && linux

package overload

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	largeBytes    = 16 << 20
	largeLimitMiB = 512
	largePatience = 10 * time.Minute
)

var (
	largeArgs      = []string{"--memory-limit", fmt.Sprint(largeLimitMiB, "MiB"), "--message-max", "16MiB"}
	largeProtocols = slices.DeleteFunc(slices.Clone(protocols), func(p protocol) bool { return p.name == "sqs" || p.name == "amqp10" })
)

// largeText has all large bodies: each begins at the offset that is its number.
var largeText = sync.OnceValue(func() []byte {
	random := make([]byte, largeBytes/2+500)
	rand.Read(random)
	return hex.AppendEncode(nil, random)
})

func largeBody(n int) []byte { return largeText()[n : n+largeBytes] }

// persist runs a client until it succeeds, with a new connection after each error. The clients of nine
// consecutive numbers use each protocol at each node. A client whose node is down goes to the next one.
func (s *scene) persist(number int, run func(link) error) {
	p, node := largeProtocols[number%3], number/3
	s.background(func() error {
		for ; s.ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
			l, err := p.connect(ctx, s.all[node%len(s.all)], dial)
			cancel()
			if err != nil {
				node++
				continue
			}
			ctx, cancel = context.WithCancel(s.ctx)
			context.AfterFunc(ctx, l.close)
			err = run(l)
			cancel()
			if err == nil || s.ctx.Err() != nil {
				break
			}
			s.t.Logf("%s client %d: %v", p.name, number, err)
			assert.NotContains(s.t, err.Error(), "version", "a node that catches up must not ask for an upgrade")
		}
		return nil
	})
}

// oldConsumer starts a consumer of the last release, and returns the count of its different messages. The first
// message must have the given body.
func (s *scene) oldConsumer(queue string, first []byte) *atomic.Int64 {
	cmd := exec.CommandContext(s.ctx, releasedProgram(s.t), "consume", queue, "--follow")
	cmd.Env, cmd.Stderr = []string{"FERRY_URL=" + s.cluster.URL(0), "FERRY_TIMEOUT=2m"}, os.Stderr
	output, err := cmd.StdoutPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, cmd.Start())
	received := new(atomic.Int64)
	s.background(func() error {
		seen := map[string]bool{}
		lines := bufio.NewScanner(output)
		lines.Buffer(nil, 2*largeBytes)
		for ; lines.Scan(); received.Store(int64(len(seen))) {
			if len(seen) == 0 && !bytes.Equal(lines.Bytes(), first) {
				s.cancel(fmt.Errorf("the old consumer got a wrong first body of %d bytes", len(lines.Bytes())))
			}
			seen[lines.Text()] = true
		}
		return errors.Join(errors.New("the old consumer has ended"), cmd.Wait())
	})
	return received
}

// The leader is killed under 24 publishers, and stays down until it needs a snapshot. It catches up
// under the same load, and then leads the consumers, which so get the bodies from its files.
func TestLargeMessagesOutliveTheirLeader(t *testing.T) {
	const publishers, messages = 24, 72
	s := startScene(t, nodes.Options{Nodes: 3, Args: largeArgs}, largePatience)
	s.awaitNewestVersion()
	for _, queue := range []string{"large", "mixed"} {
		require.NoError(t, s.admin.CreateQueue(s.ctx, queue, client.QueueSettings{}))
	}
	checks := map[*nodes.Node]func(){}
	for _, n := range s.cluster.Nodes() {
		checks[n] = watchMemory(t, largeLimitMiB, n)
		defer func() { checks[n]() }()
	}

	// The old consumer has a large message in front of its small ones.
	_, err := s.admin.Publish(s.ctx, "mixed", client.Message{Body: largeBody(messages)})
	require.NoError(t, err)
	received, sent, began := s.oldConsumer("mixed", largeBody(messages)), 1, time.Now()
	s.await(received, sent)
	reach := func(step string, count *atomic.Int64, want int) {
		t.Helper()
		var slowest time.Duration
		for ; count.Load() < int64(want); time.Sleep(100 * time.Millisecond) {
			asked := time.Now()
			_, err := s.admin.Publish(s.ctx, "mixed", client.Message{Body: fmt.Append(nil, sent)})
			require.NoError(t, err, "%s: %d of %d", step, count.Load(), want)
			sent++
			s.await(received, sent)
			slowest = max(slowest, time.Since(asked))
		}
		t.Logf("%s after %v; the slowest small message took %v", step, time.Since(began).Round(time.Second), slowest.Round(time.Millisecond))
	}

	var confirmed, arrived atomic.Int64
	publish := func(from, until int) {
		for next := from; next < from+publishers; next++ {
			n := next
			s.persist(n, func(l link) error {
				for ; n < until; n += publishers {
					if err := l.publish(s.ctx, "large", largeBody(n), 1); err != nil {
						return err
					}
					confirmed.Add(1)
				}
				return nil
			})
		}
	}
	publish(0, 2*publishers)
	reach("the leader is killed", &confirmed, 8)
	leader, _ := s.cluster.AwaitLeader(t, s.admin)
	checks[leader]()
	checks[leader] = func() {}
	nodestest.Kill(t, leader)
	reach("it starts again", &confirmed, 2*publishers-6) // Go clients wait for their node
	require.NoError(t, leader.Start())
	checks[leader] = watchMemory(t, largeLimitMiB, leader)
	publish(2*publishers, messages)
	reach("all are confirmed", &confirmed, messages)
	s.cluster.Rejoin(t, s.admin)
	metrics, err := newWebLink(addresses{api: leader.HTTP()}, dial).call(s.ctx, http.MethodGet, "/metrics", http.Header{}, nil)
	require.NoError(t, err)
	assert.True(t, bytes.Contains(metrics, []byte("snapshot_installs_total{")) &&
		!bytes.Contains(metrics, []byte(`snapshot_installs_total{group="0"} 0`)), "it has needed a snapshot")
	require.Eventually(t, func() bool { return s.admin.TransferShardLeader(s.ctx, api.MainShard, leader.Name) == nil }, patience, time.Second)

	var seen sync.Map
	for number := range 9 {
		s.persist(number, func(l link) error {
			return l.consume(s.ctx, "large", func(body []byte) {
				n := bytes.Index(largeText()[:messages+32], body[:min(32, len(body))])
				if n < 0 || !bytes.Equal(body, largeBody(n)) {
					s.cancel(fmt.Errorf("consumer %d got a damaged body of %d bytes", number, len(body)))
				} else if _, again := seen.LoadOrStore(n, true); !again {
					arrived.Add(1)
				}
			})
		})
	}
	reach("all have arrived", &arrived, messages)
	s.dismissClients()
}

// requireLarge requires that a queue has the first n large bodies in order, and removes them.
func (s *scene) requireLarge(queue string, n int) {
	s.t.Helper()
	bodies := strings.Fields(s.cluster.Ferry(s.t, "", "consume", queue, "--idle", "1m", "--count", fmt.Sprint(n)))
	require.Equal(s.t, n, len(bodies))
	for i, body := range bodies {
		require.True(s.t, body == string(largeBody(i)), "message %d of %s", i, queue)
	}
}

func TestLargeMessagesAreRestoredAndRecovered(t *testing.T) {
	const messages = 3
	o := nodes.Options{Nodes: 1, Binary: nodestest.Binary(t), Args: append([]string{"--log-file-bytes", "1MiB"}, largeArgs...)}
	s, file := startScene(t, o, largePatience), filepath.Join(t.TempDir(), "backup")
	s.awaitNewestVersion()
	require.NoError(t, s.admin.CreateQueue(s.ctx, "large", client.QueueSettings{}))
	for n := range messages {
		_, err := s.admin.Publish(s.ctx, "large", client.Message{Body: largeBody(n)})
		require.NoError(t, err)
	}
	s.cluster.Ferry(t, "", "backup", "create", file)
	only := s.cluster.Nodes()[0]
	nodestest.Kill(t, only)
	s.cluster.Ferry(t, "", "cluster", "recover", "--force", "--data", only.Data)
	nodestest.StartNodes(t, only)
	s.requireLarge("large", messages)

	o.Args = append([]string{"--log-store", "boltdb"}, largeArgs...)
	s = startScene(t, o, largePatience)
	s.awaitNewestVersion()
	s.cluster.Ferry(t, "", "backup", "restore", file)
	s.requireLarge("large", messages)
	s.cluster.Ferry(t, "", "backup", "restore", file, "--queues", "large", "--to", "copy")
	s.requireLarge("copy", messages)
}
