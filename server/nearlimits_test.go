package server

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/server/config"
)

func TestEachLimitWarnsBeforeItRefuses(t *testing.T) {
	manual, err := os.ReadFile("../docs/reference/limits.md")
	require.NoError(t, err)
	for k := range limit.Kind(len(limit.Uses{})) {
		var w limitWatch
		var log strings.Builder
		for _, step := range []struct {
			used  int
			warns bool
		}{{79, false}, {80, true}, {70, true}, {69, false}} {
			var uses limit.Uses
			limit.Note(&uses, k, step.used, 100, "private")
			limit.Note(&uses, k, 100, 1000, "other")
			w.follow(uses, slog.New(slog.NewTextHandler(&log, nil)))
			problem, remedy := w.warning()
			require.Equal(t, step.warns, problem != "" && remedy != "", "%v at %d", k, step.used)
			require.NotContains(t, problem, "private")
		}
		require.Equal(t, 1, strings.Count(log.String(), "of=private"))
		require.Contains(t, string(manual), "`"+k.String()+"`")
	}
}

func TestLogTellsOfAReachedLimitAndOfItsNextUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w limitWatch
		follow := func(used int, by string) string {
			var uses limit.Uses
			var log strings.Builder
			limit.Note(&uses, limit.Takes, used, 100, "main")
			uses.NoteShares(limit.Takes, "main", map[string]int{by: used - 1, "small": 1})
			uses.NoteShare(limit.Takes, "other shard", "elsewhere", 1000)
			w.follow(uses, slog.New(slog.NewTextHandler(&log, nil)))
			return log.String()
		}
		require.Contains(t, follow(80, "a"), "most_by=a")
		require.Contains(t, follow(100, "a"), "100 of 100")
		require.Empty(t, follow(99, "a")+follow(100, "b"))
		time.Sleep(renameEvery)
		require.Empty(t, follow(100, "a"))
		require.Contains(t, follow(100, "b"), "most_by=b")
	})
}

func TestRemedyOfAUseReplacesThatOfItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w limitWatch
		var log strings.Builder
		for _, u := range []limit.Use{{Used: 8, Max: 10}, {Used: 8, Max: 10, Remedy: "redrive QUEUE", LoggedRemedy: "redrive orders"}} {
			w.follow(limit.Uses{limit.BacklogDisk: u}, slog.New(slog.NewTextHandler(&log, nil)))
			time.Sleep(renameEvery)
		}
		require.Regexp(t, "add consumers.*\n.*redrive orders", log.String())
		_, remedy := w.warning()
		require.Equal(t, "redrive QUEUE", remedy)
	})
}

func TestNodeWithoutMemoryForConnectionsSaysSo(t *testing.T) {
	t.Parallel()
	c := nodeConfig(t, config.ConsoleOff)
	c.InTest, c.MemoryLimit.Bytes, c.AMQP, c.API = true, 256<<20, ports.ForTest(t), ports.ForTest(t)
	s := startReady(t, c)
	clients := s.budget.Connections.Open(nil)
	defer clients.Close()
	clients.Force(int(s.budget.Connections.Limit()))
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		families, err := s.gather(false)
		require.NoError(t, err)
		got := map[string]float64{}
		for _, f := range families {
			for _, m := range f.Metric {
				name := f.GetName()
				for _, l := range m.Label {
					name += " " + l.GetValue()
				}
				got[name] = m.GetGauge().GetValue()
			}
		}
		require.Subset(t, got, map[string]float64{
			"ferry_node_warning near_limit": 1, "ferry_node_limit connection_memory": 112 << 20,
			"ferry_node_limit_used amqp_connections": 0, "ferry_node_limit_used api_connections": 0, "ferry_node_limit_used long_polls": 0,
			"ferry_amqp_connections_limit": 0, "ferry_door_connections_limit": 0, "ferry_server_connections_limit": 0,
		})
	}, time.Minute, 100*time.Millisecond)
}
