package amqp

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// metrics are those of a Port. The broker counts the messages.
type metrics struct {
	channels, blocked, stalled prometheus.Gauge
	errors, displaced          *prometheus.CounterVec
	discarded                  prometheus.Counter
	all                        []prometheus.Collector
}

func newMetrics(ss *sockets, node Node) *metrics {
	opts := func(name, help string) prometheus.GaugeOpts {
		return prometheus.GaugeOpts{Name: "ferry_amqp_" + name, Help: help}
	}
	m := &metrics{
		channels: prometheus.NewGauge(opts("channels", "Open channels on --amqp.")),
		blocked:  prometheus.NewGauge(opts("blocked_connections", "Connections on --amqp whose publishes wait for a held queue, an alarm, a rate or memory.")),
		stalled:  prometheus.NewGauge(opts("stalled_connections", "Connections on --amqp that are not read, because their client does not read.")),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "ferry_amqp_errors_total", Help: "Channels and connections that the node has closed on --amqp, by reply code.",
		}, []string{"code"}),
		discarded: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "ferry_amqp_discarded_publishes_total", Help: "Publishes on --amqp that arrived after their channel or connection was closed. None was confirmed.",
		}),
		displaced: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "ferry_amqp_displaced_connections_total",
			Help: "Blocked connections on --amqp that were closed to admit new ones, by whether their client had departed. Their unconfirmed messages are lost.",
		}, []string{"departed"}),
	}
	m.displaced.WithLabelValues("true")
	m.displaced.WithLabelValues("false")
	m.all = []prometheus.Collector{
		m.channels, m.blocked, m.stalled, m.errors, m.displaced, m.discarded,
		prometheus.NewGaugeFunc(opts("connections", "Open connections on --amqp."), func() float64 { return float64(ss.count()) }),
		prometheus.NewGaugeFunc(opts("connections_limit", "Limit of the connections on --amqp: the lowest by --connections, open files and free memory."), func() float64 {
			return float64(min(ss.most, ss.count()+min(node.FreeConnections(), ss.memory.Admits(connectionBytes))))
		}),
	}
	return m
}

func (m *metrics) count(e *frame.Error) { m.errors.WithLabelValues(strconv.Itoa(int(e.Code))).Inc() }

// Metrics returns the metrics of the port.
func (p *Port) Metrics() []prometheus.Collector { return p.metrics.all }

// Connections returns the number of open connections.
func (p *Port) Connections() int { return p.sockets.count() }
