package definitions_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
)

const smallLimits = "for: 1h, max-bytes: 1MiB, max-memory: 64KiB"

// histories returns the list of a file in which each source has smallLimits.
func histories(sources ...string) string {
	text := "\nhistories:"
	for _, source := range sources {
		text += "\n- {source: " + source + ", " + smallLimits + "}"
	}
	return text
}

func (s site) history(source string) client.HistoryInfo {
	s.Helper()
	h, err := s.conn.History(s.Context(), source)
	require.NoError(s, err)
	return h
}

func TestAnExportKeepsHistories(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	file := "queues: [{name: q}, {name: both}]\ntopics: [{name: t}]\nexchanges: [{name: x}, {name: both}, {name: archived}]" +
		histories("q", "t", "x", "amq.topic", "both, exchange: true") + "\n- {source: archived, for: 2d, shared: true}"
	assert.Contains(t, s.apply(dryRun, file), "create history q: planned")
	changes := s.apply(plainly, file)
	assert.Equal(t, "create history archived: done", changes[len(changes)-1], "the shared ones take a part of what is left")
	assert.Empty(t, s.apply(prune, file))
	assert.Equal(t, client.HistorySettings{Exchange: true, For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 64 << 10}, s.history("x").Settings)

	exported := s.export()
	assert.Contains(t, exported, "  - source: archived\n    exchange: true\n    for: 2d\n    shared: true\n")
	assert.Contains(t, exported, "  - source: q\n    for: 1h\n    max-bytes: 1MiB\n    max-memory: 64KiB\n")
	other := newSite(t)
	other.apply(plainly, exported)
	assert.Equal(t, exported, other.export())
	assert.Empty(t, other.apply(prune, exported))

	s.must(s.conn.DeleteQueue(t.Context(), "q"))
	d, err := definitions.Export(t.Context(), s.conn, definitions.ExportOptions{Prefix: "q"})
	require.NoError(t, err)
	require.Len(t, d.Histories, 1)
	assert.Contains(t, strings.Join(d.Notes, "\n"), "history q: its source does not exist")
	assert.Empty(t, s.apply(prune, s.export()), "a history outlives its source")
}

func TestAnExportWithTheHistoryOfADeletedSourceFitsAFreshCluster(t *testing.T) {
	t.Parallel()
	s, fresh := newSite(t), newSite(t)
	const sources = "queues: [{name: q}, {name: stays}]\nexchanges: [{name: x}]"
	s.apply(plainly, sources+histories("q", "x", "stays"))
	before := s.export()
	s.must(s.conn.DeleteQueue(t.Context(), "q"))
	s.must(s.conn.DeleteExchange(t.Context(), "x"))
	exported := s.export()

	result, err := fresh.try(prune, exported)
	require.NoError(t, err)
	assert.Regexp(t, "(?s)history q: it is not created.*history x: it is not created", strings.Join(result.Notes, "\n"))
	assert.Equal(t, "stays", fresh.history("stays").Source)
	assert.Empty(t, fresh.apply(prune, exported))
	fresh.apply(plainly, sources)
	assert.Equal(t, []string{"create history q: done", "create history x: done"}, fresh.apply(plainly, exported))
	assert.Empty(t, fresh.apply(plainly, exported))
	assert.Equal(t, before, fresh.export())

	assert.Empty(t, s.apply(prune, exported))
	assert.Empty(t, s.apply(plainly, "queues: []"+histories("q")), "an existing history does not need the key")
}

func TestAHistoryLosesMessagesOnlyWithANoteOrWithForce(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const queues = "queues: [{name: q}, {name: idle}]"
	file := queues + histories("q", "idle")
	s.apply(plainly, file)
	s.publish("q", strings.Repeat("a", 2000), "b")

	result, err := s.try(plainly, strings.ReplaceAll(file, "1h", "30m"))
	require.NoError(t, err)
	assert.Equal(t, []definitions.Difference{{Key: "for", From: "1h", To: "30m"}}, result.Changes[0].Differences)
	assert.Empty(t, result.Losses)
	lower := strings.ReplaceAll(file, "1MiB", "1KiB")
	result, err = s.try(dryRun, lower)
	require.NoError(t, err)
	require.Len(t, result.Losses, 1)
	assert.Contains(t, result.Losses[0], "stdin:3: history q: q.history has 2.0 KiB on disk, and permanently deletes")
	assert.Empty(t, s.apply(definitions.Options{OnlyMissing: true}, lower), "a start changes no history")

	assert.Empty(t, s.apply(plainly, queues))
	s.refuses(prune, queues, "history q: it is not in the file, and has 2 messages")
	assert.Equal(t, []string{"delete history idle: done"}, s.apply(prune, queues, histories("q"))[1:])
	assert.EqualValues(t, 2, s.history("q").Messages)
	assert.Equal(t, []string{"delete history q: done"}, s.apply(force, queues))
}

func TestAHistoryGetsTheShardOfItsSource(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const shards = "shards: [{name: far, names: [orders]}, {name: jobs, count: 2}]\n"
	const queues = "queues: [{name: orders}, {name: far}, {name: far.q}, {name: jobs.a}, {name: jobs.b}, {name: jobs.c}, {name: jobs.d}]"
	sources := []string{"orders", "far", "far.q", "jobs.a", "jobs.b", "jobs.c", "jobs.d"}
	s.apply(plainly, shards, queues)
	without, file := s.export(), shards+queues+histories(sources...)
	s.refuses(plainly, strings.Replace(file, "[orders]", "[orders, jobs.a.history]", 1), "jobs.a.history is in shard far and jobs.a in shard jobs-")
	s.apply(plainly, file)
	for _, source := range sources {
		s.publish(source, "kept")
		assert.EqualValues(t, 1, s.history(source).Messages, source)
	}
	assert.Empty(t, s.apply(prune, file))
	assert.Empty(t, s.apply(prune, strings.Replace(file, "[orders]", "[orders, orders.history]", 1)))
	assert.NotContains(t, s.export(), ".history")
	other := newSite(t)
	other.apply(plainly, s.export())
	assert.Equal(t, s.export(), other.export())

	s.refuses(force, "queues: []"+histories("orders"), "shard far: it is not in the file, but orders is in it")
	s.apply(force, shards, queues)
	assert.Equal(t, without, s.export())
	other.apply(force, "queues: []")
	assert.Equal(t, "queues: []\n", other.export())
}

func TestHistoriesAreCheckedBeforeAnythingChanges(t *testing.T) {
	t.Parallel()
	s := newSite(t, "--memory-limit", "1GiB")
	s.apply(plainly, "queues: [{name: q}, {name: taken}, {name: taken.history}]\nexchanges: [{name: q}]", histories("q"))
	s.refuses(plainly, "queues: [{name: new}, {name: fast, durability: memory}, {name: big}]"+
		histories("typo", "fast", "taken", "new, exchange: true", "q, exchange: true")+"\n- {source: big, for: 1h, max-bytes: 1MiB, max-memory: 1GiB}",
		"the queue or topic typo is neither", "history fast: source: it is kept in memory", "a queue or topic has the name taken.history",
		"the exchange new is neither", "history q: exchange: it cannot be changed", "history big: all histories together may take a third")
	s.refuses(plainly, "queues: [{name: q.history}]", "a history has this name")

	old := newSite(t, "--machine-version", "10")
	old.refuses(plainly, "queues: [{name: q}]"+histories("q"), "stdin:3: history q: histories need machine version 11")
}

func TestMistakesInHistoriesAreNamed(t *testing.T) {
	for file, want := range map[string]string{
		"histories: [{for: 1h}]":                                              "source is missing",
		"histories: [{source: q}]":                                            "for is missing",
		"histories: [{source: q, for: 1h, max-bytes: 1MiB}]":                  "it needs max-bytes and max-memory",
		"histories: [{source: q, for: 1h, max-bytes: 1MiB, shared: true}]":    "the cluster chooses the limits",
		"histories: [{source: q, for: 10ms, shared: true}]":                   "at least one second",
		"histories:\n- source: q\n  for: 1h\n  max-bytes: 1G\n  shared: true": `"1G" is not a size`,
		histories("q", "q"):                                                   "it is defined twice",
		histories("q.dlq"):                                                    "names that end in .dlq",
		"prefix: a." + histories("q"):                                         "does not begin with the prefix",
		"queues: [{name: q.history}]" + histories("q"):                        "the queue in line 1 has the same name",
	} {
		_, err := definitions.Read("stdin", []byte(file))
		var e *definitions.Error
		require.ErrorAs(t, err, &e, file)
		assert.ErrorContains(t, err, want)
		assert.Len(t, e.Mistakes, 1, file)
	}
}
