//go:build console

package console_test

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

func TestTheShopPassesItsAuditAfterTheRepairOfAPoisonOrder(t *testing.T) {
	t.Parallel()
	program, ferry := filepath.Join(t.TempDir(), "ferry-orders"), nodestest.Binary(t)
	out, err := exec.Command("go", "build", "-ldflags=-w", "-o", program, "../examples/orders/harness").CombinedOutput()
	require.NoError(t, err, string(out))
	browser := startBrowser(t)

	ctx, cancel := context.WithTimeout(t.Context(), 3*shownWithin)
	defer cancel()
	shop := exec.CommandContext(ctx, program, "shop", "--ferry", ferry)
	shop.Env, shop.Stderr = append(os.Environ(), "TMPDIR="+t.TempDir()), os.Stderr
	shop.Cancel, shop.WaitDelay = func() error { return shop.Process.Signal(syscall.SIGQUIT) }, time.Minute // it stops its nodes
	keys, err := shop.StdinPipe()
	require.NoError(t, err)
	screen, err := shop.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, shop.Start())
	t.Cleanup(func() { _ = shop.Wait() })
	lines := bufio.NewScanner(screen)
	prints := func(pattern string) []string {
		for want := regexp.MustCompile(pattern); ; {
			require.True(t, lines.Scan(), "the shop has ended without %q", pattern)
			t.Log(lines.Text())
			if m := want.FindStringSubmatch(lines.Text()); m != nil {
				return m
			}
		}
	}

	_, err = io.WriteString(keys, "p\n")
	require.NoError(t, err)
	page, body := prints(`is poison.* (http\S+/console/)(\S+)`), prints(`\{.*\}`)[0]
	u := user{tab: browser, site: &watchedConsole{address: page[1]}}
	require.Equal(t, 5, u.clicksOf(page[2], func() {
		u.click("tbody a", "checkout")
		u.click("article button", "Edit")
		u.types("body", body)
		u.confirm("is saved")
		u.press("Redrive")
		u.confirm("1 message redriven")
	}))
	require.NoError(t, shop.Process.Signal(os.Interrupt))
	require.Regexp(t, "dead=0 conserved=yes ok$", prints(`^orders: .*`)[0])
	require.NoError(t, shop.Wait())
}
