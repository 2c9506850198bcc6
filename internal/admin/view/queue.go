package view

import (
	"context"
	"iter"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
)

// Queue is the JSON of a queue. Its settings come from their table, and stand between the two groups of fields.
type Queue struct {
	queueCounts
	info client.QueueInfo // has the settings
	queueDetails
}

type queueCounts struct {
	Name         string  `json:"name"`
	AMQPName     string  `json:"amqp_name,omitempty"` // the name in its virtual host, if that is another one
	ID           uint64  `json:"incarnation"`
	Paused       bool    `json:"paused"`
	Ready        uint64  `json:"ready"`
	Leased       uint64  `json:"leased"`
	Scheduled    uint64  `json:"scheduled"`
	Retrying     uint64  `json:"retrying"`
	Parked       uint64  `json:"parked"`
	Bytes        uint64  `json:"bytes"`
	Consumers    int     `json:"consumers"`          // including detached ones
	Detached     int     `json:"consumers_detached"` // their client is not connected
	Polled       bool    `json:"polled,omitempty"`   // it had a take in the last minute
	Published    uint64  `json:"published"`
	Acked        uint64  `json:"acked"`
	Dead         uint64  `json:"dead"`
	Purged       uint64  `json:"purged"`
	Expired      uint64  `json:"expired"`
	Overflowed   uint64  `json:"overflowed"`
	Missed       uint64  `json:"missed"`
	Duplicates   uint64  `json:"duplicates"`
	Groups       uint64  `json:"groups"`
	GroupsParked uint64  `json:"groups_parked"`
	DedupIDs     uint64  `json:"dedup_ids"`
	UniqueIDs    uint64  `json:"unique_ids,omitempty"`
	Replaced     uint64  `json:"replaced,omitempty"`
	DeadLetter   string  `json:"dead_letter_queue"`
	OldestReady  string  `json:"oldest_ready,omitempty"` // RFC 3339
	Breaker      Breaker `json:"breaker"`
}

type queueDetails struct {
	TenantWeights map[string]int    `json:"tenant_weights,omitempty"` // above 1; only of a single queue, not in lists
	Drops         map[string]uint64 `json:"drops,omitempty"`          // by reason; only of a single queue
	Subscription  *Subscription     `json:"subscription,omitempty"`
	Unapplied     uint64            `json:"unapplied_entries,omitempty"` // with --stale: log entries that are missing here

	Limits []client.QueueLimit `json:"limits,omitempty"`

	History *History `json:"history,omitempty"` // only if it is one
	Replay  *Replay  `json:"replay,omitempty"`  // the last one into it

	// Only with a dead-letter target, or for the owner a dead-letter exchange:
	DeadLetterTarget string `json:"dead_letter_target,omitempty"`
	DeadLetterOwner  string `json:"dead_letter_owner,omitempty"` // the user whose rights the moves need

	// Only of a single queue that AMQP has declared:
	AtLeastOnce    bool     `json:"dead_letters_at_least_once,omitempty"`
	WithoutEffect  []string `json:"arguments_without_effect,omitempty"`
	Policy         string   `json:"policy,omitempty"`
	OperatorPolicy string   `json:"operator_policy,omitempty"`
	FromPolicy     []string `json:"settings_from_policy,omitempty"` // by their flags
	PolicyWarnings []string `json:"policy_warnings,omitempty"`

	ConsumerTimeoutMs int64 `json:"consumer_timeout_ms,omitempty"`

	// Only in a cluster with shards:
	Shard      string `json:"shard,omitempty"`
	Durability string `json:"durability,omitempty"`
}

// Subscription is the JSON of the additional settings of a subscription.
type Subscription struct {
	Topic    string `json:"topic"`
	Filter   string `json:"filter"`
	Required bool   `json:"required"`
	Session  bool   `json:"session"`
	Owner    string `json:"owner,omitempty"`
	Stopped  bool   `json:"stopped,omitempty"` // the owner lacks a right on the topic
}

// QueueOf converts a queue, without the weights of its tenants.
func QueueOf(q client.QueueInfo) Queue {
	v := Queue{
		Name: q.Name, ID: q.Incarnation, Paused: q.Paused,
		Ready: q.Ready, Leased: q.Leased, Scheduled: q.Scheduled, Retrying: q.Retrying, Parked: q.Parked,
		Bytes: q.Bytes, Consumers: q.Consumers, Detached: q.ConsumersDetached, Polled: q.Polled,
		Published: q.Published, Acked: q.Acked, Dead: q.Dead, Purged: q.Purged,
		Expired: q.Expired, Overflowed: q.Overflowed, Missed: q.Missed, Duplicates: q.Duplicates,
		Groups: q.Groups, GroupsParked: q.GroupsParked, DedupIDs: q.DedupIDs, UniqueIDs: q.UniqueIDs, Replaced: q.Replaced,
		DeadLetter: q.DeadLetter, OldestReady: Time(q.OldestReady), Limits: q.Limits(),
		DeadLetterTarget: q.DeadLetterTarget, DeadLetterOwner: q.DeadLetterOwner,
		Breaker: BreakerOf(q.Breaker), info: q,
		Shard: q.Shard, Durability: durabilityOf(q.Shard, q.Durability),
	}
	// AMQP has no name for a dead-letter queue.
	if name := vhost.Original(q.Name, map[string]string{vhost.NameLabel: q.AMQPName}); name != q.Name && q.DeadLetter != "" {
		v.AMQPName = name
	}
	if q.History != nil {
		v.History = new(HistoryOf(*q.History))
	}
	if q.Replay != nil {
		v.Replay = new(ReplayOf(*q.Replay))
	}
	if q.Topic != "" {
		v.Subscription = &Subscription{Topic: q.Topic, Filter: q.Filter, Required: q.Required, Session: q.Session, Owner: q.Owner, Stopped: q.Stopped}
	}
	return v
}

// AddDeclaration adds what only the declaration of an AMQP queue says.
func (v *Queue) AddDeclaration(ctx context.Context, c *client.Conn, info *client.QueueInfo, opts ...client.ReadOption) error {
	if info.Rules == (client.QueueRules{}) && info.AMQPDeclaration == "" { // a cluster without options has no labels
		return nil
	}
	labels, err := c.QueueLabels(ctx, v.Name, opts...)
	v.AtLeastOnce = info.Rules.DeadLetterRoute.Set && strings.Contains(labels[vhost.DeclarationLabel], vhost.AtLeastOnce)
	policies := declaration.PolicyOf(labels)
	v.Policy, v.OperatorPolicy, v.FromPolicy = policies.Policy, policies.Operator, declaration.FromPolicy(info, labels)
	v.WithoutEffect = declaration.WithoutEffect(labels, info.Rules.DeadLetterRoute.Set)
	v.ConsumerTimeoutMs = declaration.TimeoutOf(labels).Milliseconds()
	v.PolicyWarnings = declaration.QueueWarnings(ctx, c, info, labels, opts...)
	return err
}

// DropsOf converts the result of Conn.Drops, for Queue.Drops.
func DropsOf(drops []client.DropInfo, err error) (map[string]uint64, error) {
	counts := map[string]uint64{}
	for _, d := range drops {
		counts[d.Reason.String()] += d.Messages
	}
	return counts, err
}

// WeightsOf converts the tenants of a queue, for Queue.TenantWeights.
func WeightsOf(tenants iter.Seq2[client.TenantInfo, error]) (map[string]int, error) {
	weights := map[string]int{}
	for t, err := range tenants {
		if err != nil {
			return nil, err
		}
		weights[t.Name] = t.Weight
	}
	return weights, nil
}
