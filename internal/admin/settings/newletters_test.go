package settings

import (
	"cmp"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestALengthLimitWarnsOnlyIfItsLettersMayNotFit(t *testing.T) {
	type queue = client.QueueInfo
	for name, c := range map[string]struct {
		was        queue
		queues     int
		used, disk uint64
		warns      bool
	}{
		"a million":             {was: queue{Ready: 1e6}},
		"a full node":           {was: queue{Ready: 1e7}, warns: true},
		"a full disk":           {was: queue{Ready: 1e6}, disk: 100 << 20, warns: true},
		"deleted":               {was: queue{Ready: 1e7, Rules: client.QueueRules{DropDeadLetters: true}}},
		"refusing":              {was: queue{Ready: 1e7, Rules: client.QueueRules{RefuseWhenFull: true}}},
		"on other nodes":        {was: queue{Ready: 1e7, Shard: "far"}},
		"groups":                {was: queue{Ready: 1e6, Groups: 100}},
		"groups with a target":  {was: queue{Ready: 1e6, Groups: 100, DeadLetterTarget: "to"}, warns: true},
		"many small queues":     {was: queue{Ready: 1000}, queues: 1000, warns: true},
		"beside other messages": {was: queue{Ready: 1e6}, used: 130 << 20, warns: true},
		"few on a full node":    {was: queue{Ready: 1e4}, used: 130 << 20},
	} {
		next := c.was
		next.Rules.MaxReady = api.LimitOf(100)
		var letters NewLetters
		for range max(1, c.queues) {
			for _, e := range (&Forecast{Was: &c.was, Next: &next}).Effects() {
				letters.Add(&next, e)
			}
		}
		warnings := letters.warningsFor(&client.ClusterInfo{
			Usage: []client.NodeUsage{{Node: "unlimited"}, {Node: "n1", MemoryBytes: cmp.Or(c.used, 35<<20), MemoryLimit: 256 << 20, DiskFree: c.disk, DiskTotal: c.disk}},
			Groups: []client.GroupInfo{
				{Members: []client.MemberInfo{{Node: "n1"}}},
				{Shard: "far", Members: []client.MemberInfo{{Node: "unlimited"}}},
			},
		})
		assert.Equal(t, c.warns, len(warnings) > 0, "%s: %v", name, warnings)
	}
}
