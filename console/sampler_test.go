package console

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestChangesOverLongRests(t *testing.T) {
	s := &sampler{queues: map[string]*series{}}
	var last *sample
	for i := range 3 {
		next := &sample{at: time.Unix(0, 0).Add(time.Duration(i) * time.Minute), rates: map[string]point{}}
		next.queues = []client.QueueInfo{{Name: "orders", DeadLetter: "orders.dlq", Ready: uint64(i + 1), Dead: uint64(i)}}
		s.add(last, next)
		last = next
	}
	require.Equal(t, changes{dead: 2, grown: 2, over: 2 * time.Minute}, s.changesOf("orders"))
}

func TestQueuesAreSortedByRankThenName(t *testing.T) {
	s := &sample{rates: map[string]point{"c": {in: 5, out: 9}}, queues: []client.QueueInfo{
		{Name: "a", DeadLetter: "a.dlq"},
		{Name: "a.dlq", Ready: 9},
		{Name: "b", DeadLetter: "b.dlq", Ready: 2, OldestReady: time.Unix(20, 0)},
		{Name: "c", DeadLetter: "c.dlq", Ready: 1, OldestReady: time.Unix(10, 0)},
	}}
	for order, want := range map[string]string{"name": "abc", "backlog": "bca", "age": "cba", "published": "cab", "growth": "abc"} {
		got := ""
		for _, q := range s.sortedBy(order, sorts[order]) {
			got += q.Name
		}
		require.Equal(t, want, got, order)
	}
}

func TestFirstMessagesOfANewQueueAreCounted(t *testing.T) {
	for healthy, want := range map[bool]float32{true: 10, false: 0} {
		s, last := &sampler{queues: map[string]*series{}}, &sample{at: time.Unix(0, 0)}
		last.cluster.ClusterInfo = client.ClusterInfo{Node: "n1", Groups: []client.GroupInfo{{Members: []client.MemberInfo{{Node: "n1", Healthy: healthy}}}}}
		next := &sample{at: time.Unix(5, 0), rates: map[string]point{}}
		next.queues = []client.QueueInfo{{Name: "orders", DeadLetter: "orders.dlq", Incarnation: 1, Published: 50, Acked: 47, Dead: 3}}
		s.add(last, next)
		require.Equal(t, want, next.total.in)
		require.Equal(t, healthy, s.changesOf("orders").dead == 3)
	}
}
