package console

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestOnlyRunningRedrivesKeepOthersFromStarting(t *testing.T) {
	var j jobs
	for range jobsMax {
		require.True(t, j.room())
		j.all = append(j.all, &job{})
	}
	require.False(t, j.room())
	slow := j.all[0]
	j.all[5].Ended = true
	require.True(t, j.room())
	require.Len(t, j.all, jobsMax-1)
	require.Same(t, slow, j.all[0])
}

func TestRedriveNamesOneRefusalOnce(t *testing.T) {
	r := client.RedriveResult{Moved: 1, Failed: 2, Errors: map[client.MessageID]error{{Index: 7}: errors.New("ferry: taken"), {Index: 8}: errors.New("full")}}
	require.Equal(t, "1 redriven, 0 gone, 2 refused, for example 0-7-0 (taken)", redriveText(r, nil))
	require.Contains(t, redriveText(r, errors.New("no leader")), "ended early: no leader")
}
