package door

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/internal/limit"
)

// metrics are those of a Port.
type metrics struct {
	requests *prometheus.CounterVec
	all      []prometheus.Collector
}

func newMetrics(p *Port) *metrics {
	gauge := func(name, help string, value func() int) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "ferry_door_" + name, Help: help}, func() float64 { return float64(value()) })
	}
	requests := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "ferry_door_requests_total", Help: "Requests on --api, by door, route or action, and HTTP status; 0: the caller had left.",
	}, []string{"door", "action", "status"})
	return &metrics{requests: requests, all: []prometheus.Collector{
		requests,
		gauge("connections", "Open connections on --api.", p.listener.count),
		gauge("connections_limit", "Limit of the connections on --api: the lowest by --connections, open files and free memory.", func() int {
			return min(p.o.Connections, p.listener.count()+p.o.Budget.Connections.Admits(socketBytes))
		}),
		gauge("callers", "Callers of the last minute on --api: one for each door, user, token and IP address.", p.pool.size),
		gauge("waiting_takes", "Long polls on --api.", func() int { return int(p.waiting.Load()) }),
		gauge("memory_bytes", "Bodies and taken messages that the requests on --api hold.", func() int { return int(p.held.Load()) }),
	}}
}

func (m *metrics) count(r *Request, status int) {
	m.requests.WithLabelValues(r.door, r.action, strconv.Itoa(status)).Inc()
}

// Metrics returns the metrics of the port.
func (p *Port) Metrics() []prometheus.Collector { return p.metrics.all }

// NoteLimits notes the use of the port's limits, the host with the most connections, and the user with the most jobs.
func (p *Port) NoteLimits(all *limit.Uses) {
	limit.Note(all, limit.APIConnections, p.listener.count(), p.o.Connections, "")
	limit.Note(all, limit.LongPolls, int(p.waiting.Load()), p.pollsMax(), "")
	limit.Note(all, limit.MoveTasks, len(p.jobs), MaxJobs, "")
	all.NoteShares(limit.MoveTasks, "", p.jobsByUser())
	for _, k := range []limit.Kind{limit.APIConnections, limit.LongPolls, limit.ConnectionMemory, limit.OpenFiles} {
		if all[k].High() {
			all.NoteShares(k, "", p.listener.countByHost())
		}
	}
}
