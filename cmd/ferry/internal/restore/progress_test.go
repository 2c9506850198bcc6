package restore

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestProgressQueueIsInTheShardOfItsTarget(t *testing.T) {
	s := shardsOf(client.ShardLayout{Shards: []client.ShardInfo{
		{Name: "main"},
		{Name: "billing", Group: 1, Names: []string{"billing.>", "invoices"}},
		{Name: "memory", Group: 2, Durability: client.DurabilityMemory, MemoryNames: []string{"clicks"}},
		{Name: "web-0", Group: 3, Names: []string{"web.>"}},
		{Name: "web-1", Group: 4, Names: []string{"web.>"}},
	}})
	long := "billing." + strings.Repeat("x", api.MaxNameBytes-20)
	for queue, want := range map[string]progressQueue{
		"orders":      {name: "restore.id"},
		"billing.tax": {name: "billing.tax.restore.id"},
		"invoices":    {name: "restore.id.1", assignTo: "billing"},
		long:          {name: "restore.id.1", assignTo: "billing"},
		"clicks":      {name: "restore.id.2", durability: client.DurabilityMemory},
		"web.a":       {name: "web.a.restore.id"},
		"web.b":       {name: "web.b.restore.id"},
	} {
		require.Equal(t, want, s.progressBeside(queue, "id"), queue)
	}
	require.Equal(t, progressQueue{name: "restore.id"}, shards{}.progressBeside("orders", "id"), "a cluster without a layout")

	s = shardsOf(client.ShardLayout{Shards: []client.ShardInfo{{Name: "main"}, {Name: "restore", Group: 1, Names: []string{"restore.>"}}}})
	require.Equal(t, progressQueue{name: "orders.restore.id"}, s.progressBeside("orders", "id"))
}
