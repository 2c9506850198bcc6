package release

import (
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The steps share one system, because it takes a minute to install. Each needs the one before.
func TestInFreshDebian(t *testing.T) {
	t.Parallel()
	s := bootDebian(t)
	install := "apt-get -y install /release/ferrymq_*_" + runtime.GOARCH + ".deb"
	step := func(name string, f func(t *testing.T)) {
		if !t.Run(name, f) {
			t.FailNow()
		}
	}

	step("the archive runs the first screen of the README", func(t *testing.T) {
		s.run(t, "tar -xzf /release/ferrymq_*_linux_"+runtime.GOARCH+".tar.gz -C /opt && install -m 755 /opt/ferrymq_*/ferry /usr/local/bin/")
		runFirstScreen(t, s)
		s.run(t, "rm /usr/local/bin/ferry")
	})
	step("the package runs it too, and starts no node by itself", func(t *testing.T) {
		require.Contains(t, s.run(t, install), "systemctl enable --now ferry")
		require.Equal(t, "inactive\ndisabled\n", s.run(t, "systemctl show --value -p ActiveState -p UnitFileState ferry"))
		require.NotContains(t, s.run(t, "dpkg --verify ferrymq"), "ferry")
		runFirstScreen(t, s)
	})
	step("the package has the version and the commit of its program", func(t *testing.T) {
		printed := regexp.MustCompile(`^ferry ([\d.]+)\S* \((\S+)\)`).FindStringSubmatch(s.run(t, "ferry version"))
		require.NotNil(t, printed)
		status := s.run(t, "dpkg --status ferrymq")
		require.Contains(t, status, "\nVersion: "+printed[1])
		require.Contains(t, status, "\nCommit: "+printed[2]+"\n")
	})
	step("bash finds the completion", func(t *testing.T) {
		require.Contains(t, s.run(t, "set +u; . /usr/share/bash-completion/completions/ferry; complete -p ferry"), "__start_ferry")
	})
	step("the service runs as its own user", func(t *testing.T) {
		s.run(t, "systemctl enable --now ferry")
		s.await(t, "ferry health")
		s.run(t, "ferry queue create kept && ferry publish kept first")
		require.Equal(t, "ferry 700\n", s.run(t, "stat -c '%U %a' /var/lib/ferry"))
	})
	step("an upgrade restarts the node, and keeps its settings and messages", func(t *testing.T) {
		const pid = "systemctl show --value -p MainPID ferry"
		before := s.run(t, pid)
		s.run(t, "echo 'log-level: debug' >>/etc/ferry/ferry.yml && "+install+" --reinstall && grep debug /etc/ferry/ferry.yml")
		s.await(t, "ferry health")
		require.NotEqual(t, before, s.run(t, pid))
		require.Equal(t, "first\n", s.run(t, "ferry consume kept"))
	})
	step("a purge stops the node, and keeps its messages", func(t *testing.T) {
		require.Contains(t, s.run(t, "ferry publish kept second && apt-get -y purge ferrymq"), "still in /var/lib/ferry")
		require.Equal(t, "inactive\n", s.run(t, "systemctl show --value -p ActiveState ferry"))
		require.Empty(t, s.run(t, "find /etc /usr -iname '*ferry*'"))
		s.run(t, install+" && systemctl start ferry")
		s.await(t, "ferry health")
		require.Equal(t, "second\n", s.run(t, "ferry consume kept"))
	})
}

// runFirstScreen runs the README's commands for the second terminal with the installed program, as a
// user without privileges, and compares what they print. The first examples of the HTTP guide follow.
func runFirstScreen(t *testing.T, s *system) {
	s.run(t, "rm -f /tmp/banner; systemd-run --collect --unit first-terminal --uid nobody -p KillSignal=SIGINT -p StandardOutput=file:/tmp/banner ferry dev")
	s.await(t, "grep amqp:// /tmp/banner")
	checkBanner(t, s.run(t, "cat /tmp/banner"))

	withCurl := strings.Join(blocks(t, source(t, "docs/guides/http.md"), "console")[:3], "")
	for _, block := range append(blocks(t, firstScreen(t), "console"), withCurl) {
		script, output := splitBlock(strings.ReplaceAll(block, "bin/ferry", "ferry"))
		require.Regexp(t, output, s.run(t, "runuser -u nobody -- bash -euo pipefail <<'END'\ncd /tmp\n"+script+"END"))
	}
	s.run(t, "systemctl stop first-terminal")
}
