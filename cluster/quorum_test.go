package cluster

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/transport"
)

// logText collects log lines.
type logText struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logText) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.b.String(), text)
}

func TestLostMajorityIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFailoverSim(t)
		defer s.close()
		logs := &logText{}
		tweak := s.tweak
		s.tweak = func(name string, o *NodeOptions) {
			tweak(name, o)
			if name == "a" {
				o.Logger = slog.New(slog.NewTextHandler(logs, nil))
			}
		}
		s.add("a")
		time.Sleep(5 * time.Second) // the node waits for the others
		s.add("b")
		s.add("c")
		a := s.hosts["a"]
		eventually(t, "all are ready", func() bool { return a.Ready() && s.hosts["b"].Ready() && s.hosts["c"].Ready() })
		if err := a.NotReady(0); err != nil {
			t.Fatal(err)
		}
		if n := logs.count("0 of 0 voters"); n != 0 {
			t.Errorf("a majority was logged as lost %d times before the cluster had formed", n)
		}
		s.stop(s.hosts["b"])
		time.Sleep(5 * time.Second)
		if n := logs.count("no writes"); n != 0 {
			t.Errorf("a lost majority was logged %d times with two of three nodes", n)
		}
		s.stop(s.hosts["c"])
		time.Sleep(5 * time.Second)
		if err := a.NotReady(0); !errors.Is(err, ErrNoLeader) || err.Error() != "no leader (1 of 3 voters reachable)" {
			t.Errorf("not ready: %v", err)
		}
		if n := logs.count("1 of 3 voters reachable: no writes"); n != 1 {
			t.Errorf("the lost majority was logged %d times", n)
		}
		s.start(s.hosts["c"])
		eventually(t, "ready again", a.Ready)
		eventually(t, "that is logged", func() bool { return logs.count("2 of 3 voters reachable") == 1 })
	})
}

// A removed node is no longer dialed, and its metrics disappear.
func TestRemovedNodeIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		metrics := NewMetrics()
		s := newNodeSim(t, func(name string, o *NodeOptions) {
			if name == "a" {
				o.Metrics = metrics
			}
		})
		defer s.close()
		s.formed("a", "b", "c")
		a := s.hosts["a"]
		labelled := func(node string) (n int) {
			registry := prometheus.NewRegistry()
			registry.MustRegister(metrics)
			families, err := registry.Gather()
			if err != nil {
				t.Fatal(err)
			}
			for _, f := range families {
				for _, m := range f.GetMetric() {
					for _, l := range m.GetLabel() {
						if l.GetName() == "node" && l.GetValue() == node {
							n++
						}
					}
				}
			}
			return n
		}
		s.stop(s.hosts["c"])
		time.Sleep(2 * departedAfter)
		if labelled("c") == 0 {
			t.Error("a member that is down has no metrics")
		}
		if _, err := a.Control(t.Context(), transport.Control{Kind: ControlRemove, Node: "c"}); err != nil {
			t.Fatal(err)
		}
		eventually(t, "c has left the configuration", func() bool { return len(voters(a.Node)) == 2 })
		time.Sleep(2 * departedAfter)
		if n := labelled("c"); n != 0 || len(a.Peers().Nodes()) != 2 {
			t.Errorf("%d metrics of the removed node, and %d nodes are known", n, len(a.Peers().Nodes()))
		}
		if labelled("b") == 0 {
			t.Error("the other node lost its metrics")
		}
	})
}
