package load

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/route"
)

func TestEachNamedShardGetsAQueue(t *testing.T) {
	layout := client.ShardLayout{Shards: []client.ShardInfo{
		{Name: "main"},
		{Name: "web-0", Family: "web", Group: 1, Names: []string{"web.>"}},
		{Name: "web-1", Family: "web", Group: 2, Names: []string{"web.>"}},
		{Name: "fast", Group: 3, Names: []string{"clicks", "fast.>"}, Durability: client.DurabilityMemory},
		{Name: "exact", Group: 4, Names: []string{"orders"}},
	}}
	owners := route.NewTable([]route.Assignment{{Pattern: "web.>", Groups: []uint32{1, 2}}, {Pattern: "fast.>", Groups: []uint32{3}}})
	queues, err := queuesIn(layout, []string{"main", "web", "fast"})
	require.NoError(t, err)
	require.Len(t, queues, 4)
	for i, q := range queues {
		require.EqualValues(t, i, owners.Owner(q.name), q.name)
		require.Equal(t, layout.Shards[i].Durability, q.durability)
	}
	_, err = queuesIn(layout, []string{"exact"})
	require.ErrorContains(t, err, "exact owns no prefix")
	_, err = queuesIn(layout, []string{"missing"})
	require.ErrorContains(t, err, `no shard "missing"`)
}
