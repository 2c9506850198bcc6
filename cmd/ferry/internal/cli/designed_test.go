//go:build e2e

package cli

import (
	"bytes"
	"encoding/json"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/admin/view"
)

// TestDesignedQueue runs the printed commands and programs on three nodes: both create the same
// queue, and the program consumes it.
func TestDesignedQueue(t *testing.T) {
	t.Parallel()
	d := startDev(t)
	cases := map[string][]string{
		"checkout": shopFlags,
		"every":    append([]string{"--rate", "5", "--handler", "1s", "--dedup-window", "10m", "--dedup-capacity", "1000"}, allSettings...),
		"news":     {"--rate", "5", "--handler", "1s", "--to", "many", "--twice", "no"},
		"prices":   {"--rate", "5", "--handler", "1s", "--answer", "yes", "--twice", "no"},
		"pings":    {"--rate", "5", "--handler", "1s", "--loss", "some", "--twice", "no"},
		"ledger":   {"--rate", "5", "--handler", "10ms", "--groups", "100", "--loss", "some"},
	}
	designs := map[string]view.Design{}
	for queue, args := range cases {
		designs[queue] = designed(t, queue, args...)
	}
	programs := buildPrograms(t, designs)
	for queue, v := range designs {
		t.Run(queue, func(t *testing.T) {
			var errs bytes.Buffer
			c := exec.Command(programs[queue])
			c.Env, c.Stderr = append(os.Environ(), "FERRY_URL="+d.url), &errs
			require.NoError(t, c.Start())
			ended := false
			t.Cleanup(func() {
				if !ended {
					_ = c.Process.Kill()
					_ = c.Wait()
				}
			})
			show := func() (q view.Queue) {
				r := ferry(t, map[string]string{"FERRY_URL": d.url}, "", "queue", "show", queue, "-o", "json")
				if r.code == ExitOK {
					require.NoError(t, json.Unmarshal([]byte(r.out), &q))
				}
				return q
			}
			require.Eventually(t, func() bool { return show().Consumers > 0 }, time.Minute, 50*time.Millisecond, "%s", &errs)
			for _, line := range v.Commands {
				d.run(t, ExitOK, "", shellWords(line)[1:]...) // refused if it exists with other settings
			}
			to := queue
			if strings.HasPrefix(v.Commands[0], "ferry topic") {
				to = shellWords(v.Commands[0])[3]
			}
			d.run(t, ExitOK, "", "publish", to, "hello")
			require.Eventually(t, func() bool { return show().Acked == 1 }, time.Minute, 50*time.Millisecond, "%s", &errs)
			require.NoError(t, c.Process.Signal(os.Interrupt))
			err := c.Wait()
			ended = true
			require.NoError(t, err, errs.String())
			require.Contains(t, errs.String(), ": 5 bytes\n")
		})
	}
}

// buildPrograms builds the programs of designs, and returns the paths of the binaries. An overlay
// makes the compiler see them in this module, whose client they import.
func buildPrograms(t *testing.T, designs map[string]view.Design) map[string]string {
	t.Helper()
	dir, here := t.TempDir(), t.TempDir()
	module, err := filepath.Abs("testdata")
	require.NoError(t, err)
	overlay := map[string]map[string]string{"Replace": {}}
	args, binaries := []string{"build", "-overlay", filepath.Join(here, "overlay.json"), "-o", dir}, map[string]string{}
	for queue, v := range designs {
		source := filepath.Join(here, queue+".go")
		require.NoError(t, os.WriteFile(source, []byte(v.Program), 0o600))
		overlay["Replace"][filepath.Join(module, queue, "main.go")] = source
		args = append(args, "./testdata/"+queue)
		binaries[queue] = filepath.Join(dir, queue)
	}
	text, err := json.Marshal(overlay)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(here, "overlay.json"), text, 0o600))
	out, err := exec.Command("go", args...).CombinedOutput()
	require.NoError(t, err, string(out))
	return binaries
}

// TestTry tries a load on three nodes. On a busy machine the waiting times may differ, but no
// message may be left.
func TestTry(t *testing.T) {
	t.Parallel()
	d := startDev(t)
	args := []string{"design", "--rate", "50", "--handler", "20ms", "--failures", "5%", "--groups", "100", "--try", "2s", "-o", "json"}
	r := ferry(t, map[string]string{"FERRY_URL": d.url}, "", args...)
	var v view.Design
	require.NoError(t, json.Unmarshal([]byte(r.out), &v), r.err)
	require.Greater(t, v.Try.Messages, 50)
	require.Zero(t, v.Try.Left)
	require.Positive(t, v.Try.Measured.Mean)
	off := math.Abs(v.Try.Predicted.Mean - v.Try.Measured.Mean)
	require.Equal(t, off > v.Try.Measured.Mean/4+20, r.code == ExitFailed, "%s%s", r.out, r.err)
	require.Equal(t, "[]\n", d.run(t, ExitOK, "", "queue", "list", "-o", "json").out)

	r = d.run(t, ExitUsage, "", "design", "--rate", "1", "--handler", "1s", "--try", "3s")
	require.Contains(t, r.err, "--try: about 3 messages are published in 3s, and a comparison needs 50: choose 51s")
	r = d.run(t, ExitUsage, "", "design", "--rate", "100", "--handler", "1s", "--processes", "1", "--concurrency", "1", "--try", "3s")
	require.Contains(t, r.err, "--try: the backlog of this setup grows for ever")
}
