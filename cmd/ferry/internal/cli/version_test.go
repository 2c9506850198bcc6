package cli

import (
	"fmt"
	"os"
	"regexp"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVersionFollowsTheChangelog(t *testing.T) {
	text, err := os.ReadFile("../../../../CHANGELOG.md")
	require.NoError(t, err)
	headings := regexp.MustCompile(`(?m)^## (\S+)`).FindAllStringSubmatch(string(text), 2)
	require.Len(t, headings, 2)
	if newest := headings[0][1]; newest != "Unreleased" {
		require.Equal(t, newest, Version)
		return
	}
	var major, minor, patch int
	_, err = fmt.Sscanf(headings[1][1], "%d.%d.%d", &major, &minor, &patch)
	require.NoError(t, err)
	require.Contains(t, []string{
		fmt.Sprintf("%d.0.0-dev", major+1),
		fmt.Sprintf("%d.%d.0-dev", major, minor+1),
		fmt.Sprintf("%d.%d.%d-dev", major, minor, patch+1),
	}, Version)
}

func TestCommitIsKnownAfterGoInstall(t *testing.T) {
	clone := func(modified string) []debug.BuildSetting {
		return []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef0123456789abcdef01234567"}, {Key: "vcs.modified", Value: modified}}
	}
	for _, c := range []struct {
		module   string
		settings []debug.BuildSetting
		want     string
	}{
		{"v0.4.0", clone("false"), "0123456789ab"},
		{"v0.0.0-20261230120000-0123456789ab+dirty", clone("true"), "0123456789ab-dirty"},
		{"v0.0.0-20261230120000-0123456789ab", nil, "0123456789ab"},
		{"v0.4.1-0.20261230120000-0123456789ab", nil, "0123456789ab"},
		{"v0.4.0", nil, ""},
		{"(devel)", nil, ""},
	} {
		require.Equal(t, c.want, recordedCommit(&debug.BuildInfo{Main: debug.Module{Version: c.module}, Settings: c.settings}), c.module)
	}
}
