//go:build e2e && long && linux

package main

import (
	"os"
	"os/exec"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// url returns the URL of the cluster, from the arguments of a service.
func (s *terminal) url() string {
	var all []byte
	for _, dir := range s.processes() {
		args, err := os.ReadFile(dir + "/cmdline")
		require.NoError(s.t, err)
		all = append(all, args...)
	}
	url := regexp.MustCompile(`ferry://[\d.:,]+`).Find(all)
	require.NotEmpty(s.t, url)
	return string(url)
}

func TestLiveShopEndsCleanly(t *testing.T) {
	ferry, err := nodes.Build(t.TempDir())
	require.NoError(t, err)
	command := func(s *terminal, args ...string) {
		out, err := exec.Command(ferry, append(args, "--url", s.url())...).CombinedOutput()
		require.NoError(s.t, err, string(out))
		s.t.Log(string(out))
	}
	for name, before := range map[string]func(*terminal){
		"outage": func(s *terminal) { s.press("e\n", "breaker of email is open") },
		"poison": func(s *terminal) { s.press("p\n", `order \d+ is poison`) },
		"leader": func(s *terminal) { s.press("l\n", `leader n\d is killed`) },
		"twice": func(s *terminal) {
			s.press("l\n", `leader n\d is killed`)
			s.press(ctrlC, "finishing")
		},
		"pause": func(s *terminal) {
			command(s, "queue", "pause", "checkout")
			s.press("p\n", `order \d+ is poison`)
		},
		"redrive": func(s *terminal) {
			s.shows(s.press("p\n", `is poison.* (http\S+)`), "dead/checkout")
			command(s, "dlq", "redrive", "checkout", "--all")
		},
		"recovered": func(s *terminal) {
			s.press("e\n", "breaker of email is open")
			s.shows(s.press("e\n", `is up again.* (http\S+)`), "email")
			s.press("", "breaker of email is closed")
			for range 2 {
				s.shows(s.press("l\n", `is killed.* (http\S+)`), "leader")
				s.press("", "is ready again")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startLive(t, ferry)
			s.press("", isOpen)
			before(s)
			s.press(ctrlC, passed)
			s.ends(0)
		})
	}
	t.Run("during the start", func(t *testing.T) {
		s := startLive(t, ferry)
		require.Eventually(t, func() bool { return len(s.processes()) > 1 }, time.Minute, pollTime)
		s.press(ctrlC, passed)
		s.ends(0)
	})
	t.Run("closed terminal", func(t *testing.T) {
		s := startLive(t, ferry)
		s.press("e\n", "breaker of email is open")
		require.NoError(t, s.master.Close())
		s.ends(0)
	})
	t.Run("end of input and of time", func(t *testing.T) {
		s := startLive(t, ferry, "--time", "2s")
		s.press("\x04", "the time is over")
		s.press("", passed)
		s.ends(0)
	})
	t.Run("later Ctrl-C", func(t *testing.T) {
		s := startLive(t, ferry)
		s.press("", isOpen)
		command(s, "publish", "checkout", "never finished", "--delay", "1h")
		s.press(ctrlC, "finishing")
		time.Sleep(2 * bounceTime)
		s.press(ctrlC, errAborted.Error())
		s.ends(1)
	})
}
