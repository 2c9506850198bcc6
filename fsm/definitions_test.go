package fsm

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestDefinitionsHaveAllSettingsAndNoMessages(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Fair: true, MaxMessages: 77}})
	d.ok(&command.TenantWeight{OpHeader: d.op(), Queue: "q", Tenant: "acme", Weight: 3})
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t", Settings: api.TopicSettings{DedupMs: 1000, DedupCapacity: 5}})
	d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "audit", Filter: "a.>", Required: true})
	d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "passing", Filter: ">", Session: true})
	d.ok(&command.QueuePause{OpHeader: d.op(), Queue: "audit", Paused: true})
	d.publish("q", 3)
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 1})
	before := d.s.Hash()

	s, err := concrete(d.s.CopyDefinitions())
	require.NoError(t, err)
	require.Equal(t, before, d.s.Hash())
	var snapshot bytes.Buffer
	_, err = s.Snapshot().WriteTo(&snapshot)
	require.NoError(t, err)
	s, err = restoreState(&snapshot, nil)
	require.NoError(t, err)

	queues, _ := s.Queues("", "", math.MaxInt)
	require.Len(t, queues, 4, "q and audit, each with its dead-letter queue")
	for _, q := range queues {
		was := d.queue(q.Name)
		require.Equal(t, []any{was.Settings, was.Paused, was.Topic, was.Filter, was.Required}, []any{q.Settings, q.Paused, q.Topic, q.Filter, q.Required})
		require.Zero(t, q.Ready+q.Leased+q.Published, q.Name)
	}
	weights, _, _ := s.Tenants("q", "", 10)
	require.Equal(t, []api.TenantInfo{{Name: "acme", Weight: 3}}, weights)
	topic, _ := s.Topic("t")
	require.Equal(t, api.TopicSettings{DedupMs: 1000, DedupCapacity: 5}, topic.Settings)
	require.Equal(t, d.s.Numbers(), s.Numbers(), "a restore continues above the IDs and tokens of the shard")
}
