package exchange

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

// hashStore returns a store with the exchange x. A binding is a queue's letter and a weight, such as "a2".
func hashStore(e api.Exchange, bindings ...string) *Store {
	s := New()
	e.Type = api.ExchangeConsistentHash
	s.Create("x", e)
	for _, b := range bindings {
		s.Bind(api.Binding{Source: "x", Destination: b[:1], Key: b[1:]}, Moment{})
	}
	return s
}

func walkHash(s *Store, key string, rec []byte, most int) Reach {
	return new(Walker).Walk(command.VersionHash, s, s.Get("x"), []string{key, "cc"}, rec, most)
}

// spread returns the queues of the keys from 0 to n-1.
func spread(s *Store, n int) string {
	var all []string
	for i := range n {
		all = append(all, walkHash(s, strconv.Itoa(i), nil, api.MaxFilterWords).Queues...)
	}
	return strings.Join(all, "")
}

func TestAKeyKeepsItsQueueInEveryBuildAndOrderOfBinds(t *testing.T) {
	for _, bindings := range [][]string{{"a1", "b2", "c1"}, {"c1", "b2", "a1"}, {"b1", "c10", "a10", "b20"}} {
		require.Equal(t, "bbccbbcbbccbbccbbbcacabccccabbbb", spread(hashStore(api.Exchange{}, bindings...), 32), bindings)
	}
}

func TestWeightsShareTheKeysAndOnlyThoseOfAChangedBindingMove(t *testing.T) {
	const keys = 5000
	s := hashStore(api.Exchange{}, "a250000", "b500000", "c1000000")
	before := spread(s, keys)
	d := s.Bind(api.Binding{Source: "x", Destination: "d", Key: "750000"}, Moment{})
	after := spread(s, keys)
	require.Len(t, after, keys)
	for queue, want := range map[string]int{"a": 500, "b": 1000, "c": 2000, "d": 1500} {
		require.InEpsilon(t, want, strings.Count(after, queue), 0.1, queue)
	}
	for i := range keys {
		require.True(t, after[i] == before[i] || after[i] == 'd', "key %d", i)
	}
	d.Stopped = true
	require.Equal(t, before, spread(s, keys), "a stopped binding gets no keys")
	s.Delete(End{Name: "a"})
	s.Delete(End{Name: "b"})
	require.Equal(t, "cccccccc", spread(s, 8), "nor does a deleted queue")
	s.Delete(End{Name: "c"})
	require.Equal(t, "x", walkHash(s, "", nil, 100).Stopped)
}

func TestAHeaderOrPropertyIsHashedLikeARoutingKey(t *testing.T) {
	amqp := func(p table.Properties) record.Message {
		p.ReplyTo, p.Priority = "r", 1
		return record.Message{Envelope: &record.Envelope{Properties: p.AppendTo(nil)}}
	}
	check := func(e api.Exchange, key string, m record.Message) {
		t.Helper()
		rec, err := record.Append(nil, &m)
		require.NoError(t, err)
		got := walkHash(hashStore(e, "a1", "b1", "c1"), "other", rec, 1000)
		require.Equal(t, walkHash(hashStore(api.Exchange{}, "a1", "b1", "c1"), key, nil, 1000).Queues, got.Queues)
		require.True(t, got.ByHeaders)
	}
	header, correlation := api.Exchange{HashHeader: "user"}, api.Exchange{HashProperty: api.HashCorrelationID}
	check(header, "", record.Message{})
	check(correlation, "", amqp(table.Properties{}))
	for i := range 20 {
		key := strconv.Itoa(i)
		for _, v := range []table.Value{table.Text(key), table.Int(int64(i)), {Type: table.TypeInt32, Raw: []byte{0, 0, 0, byte(i)}}} {
			check(header, key, amqp(table.Properties{Headers: table.Append(nil, "user", v)}))
		}
		check(header, key, record.Message{Headers: []record.Header{{Key: "user", Value: key}}})
		check(correlation, key, record.Message{CorrelationID: key})
		check(correlation, key, amqp(table.Properties{CorrelationID: key, MessageID: "m"}))
		check(api.Exchange{HashProperty: api.HashMessageID}, key, amqp(table.Properties{CorrelationID: "c", MessageID: key}))
		check(api.Exchange{HashProperty: api.HashTimestamp}, key, amqp(table.Properties{MessageID: "m", Timestamp: uint64(i)}))
	}
}

func TestHashingStopsAtTheLimitOfWork(t *testing.T) {
	s := hashStore(api.Exchange{})
	for i := range 1000 {
		s.Bind(api.Binding{Source: "x", Destination: strconv.Itoa(i), Key: "1000000"}, Moment{})
	}
	got := walkHash(s, "k", nil, 100)
	require.Empty(t, got.Queues)
	require.Equal(t, 101, got.Words)
}
