package server

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/limit"
)

const (
	limitsEvery = 2 * time.Second
	// renameEvery is the least time between two lines of the log that name different users of one limit.
	renameEvery = time.Minute
)

// watchLimits measures the use of all limits regularly, until ctx ends.
func (s *Supervisor) watchLimits(ctx context.Context) {
	tick := time.NewTicker(limitsEvery)
	defer tick.Stop()
	for {
		_ = s.check(func(n *node) error { // there is no node during a rebuild
			n.nearLimits.follow(s.limitUses(ctx, n), n.log)
			return nil
		})
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (s *Supervisor) limitUses(ctx context.Context, n *node) (all limit.Uses) {
	if s.amqp != nil {
		limit.Note(&all, limit.AMQPConnections, s.amqp.Connections(), n.files.amqp, "")
	}
	if pool := &s.budget.Connections; s.budget.Memory > 0 { // large connections, as of the doors, are refused first
		limit.Note(&all, limit.ConnectionMemory, pool.Used(), pool.LimitFor(budget.SmallBytes+1), "")
	}
	if open, err := countOpenFiles(); err == nil {
		limit.Note(&all, limit.OpenFiles, open, openFilesMax(), "")
	}
	// These come last, because they also name the clients that use the limits above.
	if s.api != nil {
		s.api.NoteLimits(&all)
	}
	n.broker.NoteLimits(ctx, &all)
	return all
}

// limitWatch warns before a limit refuses clients. Only the log names queues and users: every user can
// read the status of the cluster. One goroutine calls follow, and any may read.
type limitWatch struct {
	last   atomic.Pointer[limitSample]
	logged [len(limit.Uses{})]loggedUse // only follow uses it
}

// loggedUse is the last warning of a limit in the log.
type loggedUse struct {
	limit.Use
	at time.Time
}

// outdatedBy reports whether the log should tell of a use: it has reached the limit since, or has other names or remedies.
func (l loggedUse) outdatedBy(u limit.Use) bool {
	return (u.Reached() && !l.Reached()) || ((u.Of != l.Of || u.By != l.By || u.Remedy != l.Remedy) && time.Since(l.at) >= renameEvery)
}

type limitSample struct {
	uses limit.Uses
	near []limit.Kind
}

func (w *limitWatch) current() *limitSample {
	if last := w.last.Load(); last != nil {
		return last
	}
	return new(limitSample)
}

// follow takes a new measurement, and logs the warnings that begin, change or end.
func (w *limitWatch) follow(uses limit.Uses, log *slog.Logger) {
	before, now := w.current(), &limitSample{uses: uses}
	for k := range limit.Kind(len(uses)) {
		was := slices.Contains(before.near, k)
		is := uses[k].Part() >= limit.NearBegins || (was && uses[k].High())
		if is {
			now.near = append(now.near, k)
		}
		switch {
		case is && (!was || w.logged[k].outdatedBy(uses[k])):
			w.logged[k] = loggedUse{uses[k], time.Now()}
			log.Warn(nearProblem(k.Text(uses[k]))+": "+cmp.Or(uses[k].LoggedRemedy, k.Remedy()),
				"warning", health.WarningNearLimit, "limit", k.String(), "of", uses[k].Of, "most_by", uses[k].By)
		case was && !is:
			log.Info("this node is no longer near a limit", "limit", k.String())
		}
	}
	w.last.Store(now)
}

func nearProblem(used ...string) string {
	return strings.Join(used, " and ") + " are in use, and clients are refused or must wait at the limit"
}

// warning returns the texts of the warning, or "".
func (w *limitWatch) warning() (problem, remedy string) {
	now := w.current()
	if len(now.near) == 0 {
		return "", ""
	}
	var used, remedies []string
	for _, k := range now.near {
		used, remedies = append(used, k.Text(now.uses[k])), append(remedies, cmp.Or(now.uses[k].Remedy, k.Remedy()))
	}
	if slices.ContainsFunc(now.near, func(k limit.Kind) bool { return now.uses[k].Of+now.uses[k].By != "" }) {
		remedies = append(remedies, "search this node's log for near_limit to see who uses it")
	}
	return nearProblem(used...), strings.Join(slices.Compact(remedies), "; ")
}

var (
	limitDesc = prometheus.NewDesc("ferry_node_limit",
		"Each count or size at which this node, or a shard that it leads, refuses clients.", []string{"limit"}, nil)
	limitUsedDesc = prometheus.NewDesc("ferry_node_limit_used",
		"How much of ferry_node_limit is used: by the node, or by the shard, queue, topic or user that is nearest to it.", []string{"limit"}, nil)
)

// Describe implements prometheus.Collector.
func (w *limitWatch) Describe(ch chan<- *prometheus.Desc) {
	ch <- limitDesc
	ch <- limitUsedDesc
}

// Collect implements prometheus.Collector.
func (w *limitWatch) Collect(ch chan<- prometheus.Metric) {
	for k, u := range w.current().uses {
		if name := limit.Kind(k).String(); u.Max > 0 {
			ch <- prometheus.MustNewConstMetric(limitDesc, prometheus.GaugeValue, float64(u.Max), name)
			ch <- prometheus.MustNewConstMetric(limitUsedDesc, prometheus.GaugeValue, float64(u.Used), name)
		}
	}
}
