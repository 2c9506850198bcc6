package cluster

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Metrics are the metrics of this package. Register them once with a prometheus.Registerer. The help texts in
// NewMetrics say what each field measures.
type Metrics struct {
	term        *prometheus.GaugeVec
	climbs      *prometheus.GaugeVec
	stuck       *prometheus.GaugeVec
	leads       *prometheus.GaugeVec
	commitIndex *prometheus.GaugeVec
	appliedAt   *prometheus.GaugeVec
	applySecs   *prometheus.HistogramVec
	logSecs     *prometheus.HistogramVec
	proposals   *prometheus.CounterVec
	verifies    *prometheus.CounterVec
	snapshots   *prometheus.CounterVec
	snapBytes   *prometheus.GaugeVec
	snapSecs    *prometheus.HistogramVec
	installs    *prometheus.CounterVec
	checked     *prometheus.CounterVec
	damaged     *prometheus.GaugeVec
	paused      *prometheus.GaugeVec
	repaired    *prometheus.CounterVec
	changes     *prometheus.CounterVec
	clockSkew   *prometheus.GaugeVec
	tolerates   *prometheus.GaugeVec
	voters      *prometheus.GaugeVec
	clockAhead  *prometheus.GaugeVec
	clockSteps  *prometheus.CounterVec
	mismatches  *prometheus.CounterVec
	linkUp      *prometheus.GaugeVec
	linkFrames  *prometheus.CounterVec
	linkBytes   *prometheus.CounterVec
	linkRetries *prometheus.CounterVec

	compressionInput  *prometheus.CounterVec
	compressionOutput *prometheus.CounterVec

	all []vector // every field above
}

// vector is a collector that can delete the values of one node or group.
type vector interface {
	prometheus.Collector
	DeletePartialMatch(prometheus.Labels) int
}

// NewMetrics returns the metrics.
func NewMetrics() *Metrics {
	m := &Metrics{}
	gauge := func(name, help string, labels ...string) *prometheus.GaugeVec {
		g := prometheus.NewGaugeVec(prometheus.GaugeOpts{Namespace: "ferry", Subsystem: "cluster", Name: name, Help: help}, labels)
		m.all = append(m.all, g)
		return g
	}
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		c := prometheus.NewCounterVec(prometheus.CounterOpts{Namespace: "ferry", Subsystem: "cluster", Name: name, Help: help}, labels)
		m.all = append(m.all, c)
		return c
	}
	// seconds makes a histogram of nine buckets. The first ends at from seconds, and each is four times the last.
	seconds := func(name, help string, from float64, labels ...string) *prometheus.HistogramVec {
		h := prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Namespace: "ferry", Subsystem: "cluster", Name: name, Help: help,
			Buckets: prometheus.ExponentialBuckets(from, 4, 9),
		}, labels)
		m.all = append(m.all, h)
		return h
	}
	m.term = gauge("term", "Raft term of the group.", "group")
	m.climbs = gauge("term_climbs", "1 while leaders change too often: by 4 terms or more in a minute.", "group")
	m.stuck = gauge("not_committing", "1 while the leader's next entry has waited 30 s or more for its commit.", "group")
	m.leads = gauge("leader", "1 while this node leads the group and may write.", "group")
	m.commitIndex = gauge("commit_index", "Last committed entry that this node knows of.", "group")
	m.appliedAt = gauge("applied_index", "Last entry that this node has applied.", "group")
	m.applySecs = seconds("apply_seconds", "Time to apply one entry to the state.", 10e-6, "group")
	m.logSecs = seconds("log_write_seconds", "Time to make entries durable in this node's log.", 100e-6, "group")
	m.proposals = counter("proposals_total", "Entries proposed by this node, by outcome.", "group", "outcome")
	m.verifies = counter("verified_reads_total", "Reads for which this node has confirmed with a majority that it still leads.", "group")
	m.snapshots = counter("snapshots_total", "Snapshots taken.", "group")
	m.snapBytes = gauge("snapshot_bytes", "Size of the last snapshot taken.", "group")
	m.snapSecs = seconds("snapshot_seconds", "Time to write a snapshot.", 1e-3, "group")
	m.installs = counter("snapshot_installs_total", "Snapshots received from a leader.", "group")
	m.paused = gauge("replica_paused", "1 while this follower writes no entries, because it has used up its room on the disk.", "group")
	m.checked = counter("body_checked_bytes_total", "Bytes of waiting messages that the check in the background has read.", "group")
	m.damaged = gauge("body_files_damaged", "Files with message bodies that are damaged or missing, and not repaired yet.", "group")
	m.repaired = counter("body_files_mended_total", "Damaged files with message bodies that were repaired.", "group")
	m.changes = counter("leader_changes_total", "Changes of leadership seen by this node.", "group")
	m.clockSkew = gauge("clock_skew_seconds", "This leader's wall clock minus the median of all.", "group")
	m.tolerates = gauge("failure_tolerance", "Voters that may fail before the group stops, as this node sees it.", "group")
	m.voters = gauge("voters", "Voters of the group, healthy or not.", "group")
	m.clockAhead = gauge("clock_ahead_seconds", "The group's wall clock minus this leader's, if it is ahead: messages that go by it are late.", "group")
	m.clockSteps = counter("clock_steps_total", "How often this leader's wall clock was set by more than 2 s.", "group")
	m.mismatches = counter("digest_mismatches_total", "Replicas whose state differed from the leader's.", "group", "node")
	m.linkUp = gauge("link_up", "1 while the link to the node is up.", "node")
	m.linkFrames = counter("link_frames_total", "Frames on links to other nodes.", "node", "direction")
	m.linkBytes = counter("link_bytes_total", "Payload bytes on links to other nodes.", "node", "direction")
	m.linkRetries = counter("link_connects_total", "Attempts to connect to a node, by outcome.", "node", "outcome")
	m.compressionInput = counter("compression_input_bytes_total", "Bytes for the node on compressed connections, before compression.", "node")
	m.compressionOutput = counter("compression_output_bytes_total", "Bytes for the node on compressed connections, after compression.", "node")
	return m
}

// Describe implements prometheus.Collector.
func (m *Metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, c := range m.all {
		c.Describe(ch)
	}
}

// Collect implements prometheus.Collector.
func (m *Metrics) Collect(ch chan<- prometheus.Metric) {
	for _, c := range m.all {
		c.Collect(ch)
	}
}

func label(group uint32) string { return strconv.FormatUint(uint64(group), 10) }

func boolGauge(on bool) float64 {
	if on {
		return 1
	}
	return 0
}

func (m *Metrics) applied(group uint32, index uint64, took time.Duration) {
	g := label(group)
	m.appliedAt.WithLabelValues(g).Set(float64(index))
	m.applySecs.WithLabelValues(g).Observe(took.Seconds())
}

func (m *Metrics) logWrite(group uint32, took time.Duration) {
	m.logSecs.WithLabelValues(label(group)).Observe(took.Seconds())
}

func (m *Metrics) proposed(group uint32, outcome string) {
	m.proposals.WithLabelValues(label(group), outcome).Inc()
}

func (m *Metrics) verified(group uint32, reads int) {
	m.verifies.WithLabelValues(label(group)).Add(float64(reads))
}

func (m *Metrics) installed(group uint32) { m.installs.WithLabelValues(label(group)).Inc() }

func (m *Metrics) replicaPaused(group uint32, on bool) {
	m.paused.WithLabelValues(label(group)).Set(boolGauge(on))
}

func (m *Metrics) leadership(group uint32, term uint64, self bool) {
	g := label(group)
	m.changes.WithLabelValues(g).Inc()
	m.leads.WithLabelValues(g).Set(boolGauge(self))
	m.term.WithLabelValues(g).Set(float64(term))
}

func (m *Metrics) termClimbs(group uint32, climbing bool) {
	m.climbs.WithLabelValues(label(group)).Set(boolGauge(climbing))
}

func (m *Metrics) notCommitting(group uint32, on bool) {
	m.stuck.WithLabelValues(label(group)).Set(boolGauge(on))
}

func (m *Metrics) indexes(group uint32, term, commit uint64) {
	g := label(group)
	m.term.WithLabelValues(g).Set(float64(term))
	m.commitIndex.WithLabelValues(g).Set(float64(commit))
}

// wallClock sets clock_skew_seconds and clock_ahead_seconds. Both are zero while this node does not lead.
func (m *Metrics) wallClock(group uint32, skew, ahead time.Duration) {
	g := label(group)
	m.clockSkew.WithLabelValues(g).Set(skew.Seconds())
	m.clockAhead.WithLabelValues(g).Set(ahead.Seconds())
}

func (m *Metrics) tolerance(group uint32, mayFail, voters int) {
	m.tolerates.WithLabelValues(label(group)).Set(float64(mayFail))
	m.voters.WithLabelValues(label(group)).Set(float64(voters))
}

func (m *Metrics) wallStep(group uint32) { m.clockSteps.WithLabelValues(label(group)).Inc() }

func (m *Metrics) mismatch(group uint32, node string) {
	m.mismatches.WithLabelValues(label(group), node).Inc()
}

// LinkUp records whether the link to a node is up.
func (m *Metrics) LinkUp(node string, up bool) { m.linkUp.WithLabelValues(node).Set(boolGauge(up)) }

// ForgetNode deletes the values of a node that left the cluster.
func (m *Metrics) ForgetNode(node string) { m.forget("node", node) }

// forgetGroup deletes the values of a replica that was removed.
func (m *Metrics) forgetGroup(group uint32) { m.forget("group", label(group)) }

// forget deletes every series whose label name has the value.
func (m *Metrics) forget(name, value string) {
	for _, c := range m.all {
		c.DeletePartialMatch(prometheus.Labels{name: value})
	}
}

// LinkDialed counts an attempt to connect to a node.
func (m *Metrics) LinkDialed(node string, ok bool) {
	outcome := "ok"
	if !ok {
		outcome = "failed"
	}
	m.linkRetries.WithLabelValues(node, outcome).Inc()
}

// LinkFrame counts a frame to or from a node.
func (m *Metrics) LinkFrame(node, direction string, bytes int) {
	m.linkFrames.WithLabelValues(node, direction).Inc()
	m.linkBytes.WithLabelValues(node, direction).Add(float64(bytes))
}

// Compressed counts bytes for a node, before and after compression.
func (m *Metrics) Compressed(node string, before, after int) {
	m.compressionInput.WithLabelValues(node).Add(float64(before))
	m.compressionOutput.WithLabelValues(node).Add(float64(after))
}

// snapshotMetrics implements snapshot.Metrics for one group.
type snapshotMetrics struct {
	m     *Metrics
	group string
}

func (s snapshotMetrics) SnapshotTaken(bytes int64, took time.Duration) {
	s.m.snapshots.WithLabelValues(s.group).Inc()
	s.m.snapBytes.WithLabelValues(s.group).Set(float64(bytes))
	s.m.snapSecs.WithLabelValues(s.group).Observe(took.Seconds())
}

func (s snapshotMetrics) BodiesChecked(bytes int) {
	s.m.checked.WithLabelValues(s.group).Add(float64(bytes))
}

// FilesDamaged takes the number of files that are damaged now, and of those repaired since the last call.
func (s snapshotMetrics) FilesDamaged(damaged, repaired int) {
	s.m.damaged.WithLabelValues(s.group).Set(float64(damaged))
	s.m.repaired.WithLabelValues(s.group).Add(float64(repaired))
}
