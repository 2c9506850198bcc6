package broker

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
)

const subscribers = 40

// broadcast publishes messages of a size together, and returns the bodies that each of the subscribers has got.
func broadcast(t *testing.T, s *takeStage, dial func() *client.Conn, messages, size int, opts ...client.ConsumeOption) [subscribers][][]byte {
	var mu sync.Mutex
	var got [subscribers][][]byte
	require.NoError(t, s.near.CreateTopic(t.Context(), "t", client.TopicSettings{}))
	for i := range got {
		require.NoError(t, s.near.Subscribe(t.Context(), client.Subscription{Topic: "t", Queue: fmt.Sprint("s", i)}))
		_, err := dial().Consume(t.Context(), fmt.Sprint("s", i), func(_ context.Context, d *client.Delivery) error {
			mu.Lock()
			defer mu.Unlock()
			got[i] = append(got[i], d.Body)
			return nil
		}, opts...)
		require.NoError(t, err)
	}
	synctest.Wait()
	s.a.o.Peers.(*fakePeers).record()
	var all []client.Message
	for i := range messages {
		all = append(all, client.Message{Body: bytes.Repeat([]byte{byte(i)}, size)})
	}
	_, err := s.near.PublishBatch(t.Context(), "t", all)
	require.NoError(t, err)
	time.Sleep(5 * time.Second)
	mu.Lock()
	defer mu.Unlock()
	for _, bodies := range got {
		require.Len(t, bodies, messages)
		for i, body := range bodies {
			require.True(t, bytes.Equal(all[i].Body, body), "message %d", i)
		}
	}
	return got
}

// relayedBytes returns the bytes of the records that the leader has sent since broadcast began to publish.
func relayedBytes(s *takeStage) (n int) {
	for _, e := range recorded[transport.PeerEvents](s.a.o.Peers.(*fakePeers), transport.OpPeerEvents) {
		for _, x := range e.Deliveries {
			n += len(x.Delivery.Record)
		}
	}
	return n
}

func TestABroadcastCrossesALinkOnce(t *testing.T) {
	for name, opts := range map[string][]client.ConsumeOption{"acks": nil, "no acks": {client.WithoutAcks()}} {
		for _, c := range []struct{ messages, size int }{{1, 1000}, {10, 20_000}, {8, 300_000}, {2, 1 << 20}} {
			t.Run(fmt.Sprint(name, c), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newLargeStage(t, command.VersionServed)
					broadcast(t, s, func() *client.Conn { return s.dial(s.b) }, c.messages, c.size, opts...)
					require.LessOrEqual(t, relayedBytes(s), c.messages*(c.size+100))
				})
			})
		}
	}
}

func TestANodeOfTheLastReleaseGetsTheRecordWithEachDeliveryWithoutAcks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLargeStage(t, command.VersionServed)
		s.b.o.Peers.(*fakePeers).announceNoRepeats()
		broadcast(t, s, func() *client.Conn { return s.dial(s.b) }, 2, 20_000, client.WithoutAcks())
		require.Greater(t, relayedBytes(s), subscribers*2*20_000)
	})
}

func TestDoorsShareOneCopyOfEachBodyThatKeepsNoOtherInMemory(t *testing.T) {
	for _, atLeader := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			const size = 7000 // the pool for output has room for all deliveries
			s := newLargeStage(t, command.VersionServed)
			node := map[bool]*Broker{true: s.a, false: s.b}[atLeader]
			got := broadcast(t, s, func() *client.Conn { return dialAsDoor(t, node) }, 10, size, client.WithPrefetch(10))
			address := func(b []byte) int { return int(uintptr(unsafe.Pointer(&b[0]))) }
			for i, body := range got[0] {
				for _, other := range got {
					require.Same(t, &body[0], &other[i][0])
				}
				if i > 0 { // in an entry or frame, only the head of a record would be between them
					gap := address(body) - address(got[0][i-1]) - size
					require.True(t, gap < 0 || gap > 200, "two bodies are parts of one buffer")
				}
			}
		})
	}
}

func TestEventsForADoorCountUntilItHasHandledThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m, goOn := newLargeStage(t, command.VersionServed), messageOfSize(3<<20), make(chan struct{})
		defer close(goOn)
		_, err := dialAs(t, s.a, ProtocolAMQP).Stream(t.Context(), "q", client.StreamOptions{}, func([]*client.Delivery) { <-goOn }, nil)
		require.NoError(t, err)
		synctest.Wait()
		s.publishAt(s.near, "q", m)
		synctest.Wait()
		require.InDelta(t, len(m.Body), s.a.o.Budget.LargeOut.Used(), 1000)
	})
}
