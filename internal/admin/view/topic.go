package view

import "github.com/ferrymq/ferrymq/client"

// Topic is the JSON of a topic.
type Topic struct {
	Name          string `json:"name"`
	ID            uint64 `json:"incarnation"`
	Subscriptions int    `json:"subscriptions"`
	Published     uint64 `json:"published"`
	Duplicates    uint64 `json:"duplicates"`
	DedupIDs      uint64 `json:"dedup_ids"`
	DedupMillis   int64  `json:"dedup_window_ms"`
	DedupCapacity int    `json:"dedup_capacity"`
	Unapplied     uint64 `json:"unapplied_entries,omitempty"` // with --stale: log entries that are missing here

	// Only in a cluster with shards:
	Shard      string `json:"shard,omitempty"`
	Durability string `json:"durability,omitempty"`
}

// TopicOf converts a topic.
func TopicOf(t client.TopicInfo) Topic {
	return Topic{
		Name: t.Name, ID: t.Incarnation, Subscriptions: t.Subscriptions, Published: t.Published,
		Duplicates: t.Duplicates, DedupIDs: t.DedupIDs,
		DedupMillis: t.Settings.Dedup.Milliseconds(), DedupCapacity: t.Settings.DedupCapacity,
		Shard: t.Shard, Durability: durabilityOf(t.Shard, t.Durability),
	}
}
