package image

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDevTCPOfBashSucceedsOnlyIfNetcatDoes(t *testing.T) {
	for _, script := range []string{
		"</dev/tcp/host/PORT", "echo > /dev/tcp/host/PORT || exit 1", "exec 3<>/dev/tcp/host/PORT && exec 3>&-",
		`p=PORT; cat </dev/null >"/dev/tcp/host/${p}"`, "(:> /dev/tcp/host/PORT) &>/dev/null",
	} {
		for port, open := range map[string]bool{"1": true, "2": false} {
			args, err := bashToSh([]string{"-c", `nc() { [ "$*" = "-z host 1" ]; }; ` + strings.Replace(script, "PORT", port, 1)})
			require.NoError(t, err)
			require.NotContains(t, args[1], "/dev/tcp")
			require.Equal(t, open, exec.Command("sh", args...).Run() == nil, args)
		}
	}
	_, err := bashToSh([]string{"-ec", "exec 3<>/dev/tcp/host/1; echo GET >&3"})
	require.ErrorContains(t, err, ">&3")
}
