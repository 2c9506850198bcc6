package server

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster"
)

func TestFailureNamesItsCauseOnce(t *testing.T) {
	for cause, text := range map[error]string{
		cluster.ErrRemoved:      "removed from the cluster",
		cluster.ErrNameInUse:    "name",
		cluster.ErrRebuild:      "must be rebuilt",
		cluster.ErrCorruptState: "the state machine stopped",
	} {
		err := failureOf(cause)
		require.ErrorIs(t, err, cause)
		require.Equal(t, 1, strings.Count(err.Error(), text), err)
	}
}
