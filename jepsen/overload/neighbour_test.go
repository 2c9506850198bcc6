//go:build e2e && linux

package overload

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// The neighbour sends one small message after the other through a queue of its own. It is a process of its
// own too, because in that of the load it would wait for hundreds of busy goroutines, and not for the node.

const (
	neighbour = "neighbour" // its queue, and its first argument
	// neighbourMax is the time for one message, from its publish to its delivery. It is far below the 30 s
	// after which a node closes any client that does not read.
	neighbourMax = 10 * time.Second
)

func TestMain(m *testing.M) {
	args := os.Args[1:]
	if len(args) == 0 || args[0] != neighbour {
		os.Exit(m.Run())
	}
	p := protocols[slices.IndexFunc(protocols, func(p protocol) bool { return p.name == args[1] })]
	runNeighbour(p, addresses{native: args[2], amqp: args[3], api: args[4]})
}

// runNeighbour prints an empty line after its first message, and its result when its input has ended.
func runNeighbour(p protocol, at addresses) {
	must := func(err error) {
		if err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
	}
	ctx, received := context.Background(), make(chan []byte)
	late := time.AfterFunc(patience, func() { must(fmt.Errorf("not served for %v", neighbourMax)) })
	consumer, err := p.connect(ctx, at, dial)
	must(err)
	publisher, err := p.connect(ctx, at, dial)
	must(err)
	go func() { must(consumer.consume(ctx, neighbour, func(body []byte) { received <- body })) }()
	var slowest time.Duration
	send := func() {
		began := time.Now()
		late.Reset(neighbourMax)
		must(publisher.publish(ctx, neighbour, bodyOf(100), 1))
		<-received
		slowest = max(slowest, time.Since(began))
	}
	send()
	fmt.Println()
	stop := repeat(50*time.Millisecond, send)
	_, err = io.Copy(io.Discard, os.Stdin)
	must(err)
	stop()
	fmt.Println("its slowest message took", slowest.Round(time.Millisecond))
}

// watchNeighbour runs the neighbour until check is called.
func (s *scene) watchNeighbour() (check func()) {
	require.NoError(s.t, s.admin.CreateQueue(s.ctx, neighbour, client.QueueSettings{}))
	cmd := exec.CommandContext(s.t.Context(), os.Args[0], neighbour, s.protocol.name, s.at.native, s.at.amqp, s.at.api)
	cmd.Stderr = os.Stderr
	input, err := cmd.StdinPipe()
	require.NoError(s.t, err)
	output, err := cmd.StdoutPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, cmd.Start())
	lines := bufio.NewScanner(output)
	lines.Scan()
	assert.Empty(s.t, lines.Text(), "the neighbour")
	return func() {
		assert.NoError(s.t, input.Close())
		for lines.Scan() {
			s.t.Log("the neighbour:", lines.Text())
		}
		assert.NoError(s.t, cmd.Wait(), "the neighbour")
	}
}
