//go:build e2e && linux

package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

const (
	ctrlC  = "\x03"
	isOpen = `The shop is open: (\S+)`
	passed = `^orders: .* dead=(\d+) conserved=yes ok`
)

// terminal is a pseudo-terminal with a live shop in its foreground.
type terminal struct {
	t      *testing.T
	master *os.File
	lines  *bufio.Scanner
	cmd    *exec.Cmd
	tmp    string
}

func startLive(t *testing.T, ferry string, args ...string) *terminal {
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	require.NoError(t, err)
	master := os.NewFile(uintptr(fd), "terminal")
	t.Cleanup(func() { master.Close() })
	require.NoError(t, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	n, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
	require.NoError(t, err)
	tty, err := os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	defer tty.Close()

	tmp := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, os.Args[0], append([]string{"shop", "--ferry", ferry}, args...)...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Env = tty, tty, tty, append(os.Environ(), "TMPDIR="+tmp)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })
	return &terminal{t, master, bufio.NewScanner(master), cmd, tmp}
}

// press types keys, waits for a line that matches, and returns the pattern's last group.
func (s *terminal) press(keys, pattern string) string {
	s.t.Helper()
	_, err := s.master.WriteString(keys)
	require.NoError(s.t, err)
	for want := regexp.MustCompile(pattern); ; {
		require.True(s.t, s.lines.Scan(), "the shop has ended without %q", pattern)
		s.t.Log(s.lines.Text())
		if m := want.FindStringSubmatch(s.lines.Text()); m != nil {
			return m[len(m)-1]
		}
	}
}

// shows waits until a page of the console has a text.
func (s *terminal) shows(url, text string) {
	s.t.Helper()
	require.Eventually(s.t, func() bool {
		r, err := http.Get(url)
		if err != nil {
			return false
		}
		defer r.Body.Close()
		page, err := io.ReadAll(r.Body)
		return err == nil && r.StatusCode == http.StatusOK && bytes.Contains(page, []byte(text))
	}, 30*time.Second, 2*pollTime, "%s lacks %q", url, text)
}

// processes returns the directories in /proc of the shop, its nodes and its services.
func (s *terminal) processes() (all []string) {
	dirs, err := filepath.Glob("/proc/[0-9]*")
	require.NoError(s.t, err)
	for _, dir := range dirs {
		var pid int
		fmt.Sscanf(dir, "/proc/%d", &pid)
		if session, err := unix.Getsid(pid); err == nil && session == s.cmd.Process.Pid {
			all = append(all, dir)
		}
	}
	return all
}

// ends checks the exit code, and that no process or file is left.
func (s *terminal) ends(code int) {
	s.t.Helper()
	err := s.cmd.Wait()
	require.Equal(s.t, code, s.cmd.ProcessState.ExitCode(), err)
	require.Empty(s.t, s.processes())
	files, err := os.ReadDir(s.tmp)
	require.NoError(s.t, err)
	require.Empty(s.t, files)
}

func TestLiveShopPassesItsAuditWithCtrlCDuringAllIncidents(t *testing.T) {
	ferry, err := nodes.Build(t.TempDir())
	require.NoError(t, err)
	s := startLive(t, ferry)
	flow := s.press("", isOpen)
	require.Len(t, s.processes(), 1+3+9)
	require.Equal(t, flow, s.press("e\n", `provider is down.* (http\S+)`))
	s.press("", "breaker of email is open")
	s.shows(flow, "customers")
	s.shows(flow, "accounting")
	s.press("what?\n", "Type a letter")
	s.press("p\n", `order \d+ is poison`)
	s.shows(s.press("n\nn\n", `replay into loyalty at (http\S+)`), "loyalty")
	s.press("", "replay into loyalty")
	require.Len(t, s.processes(), 1+3+10)
	s.press("l\nl\n", "is still down")
	s.press(ctrlC, `^loyalty +[1-9]\d* orders, of which [1-9]\d* were replayed`)
	require.Equal(t, "1", s.press("", passed))
	s.ends(0)
}
