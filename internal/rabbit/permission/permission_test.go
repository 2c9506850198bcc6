package permission

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/access"
)

func TestLimitsWithoutEffectGetANote(t *testing.T) {
	for text, count := range map[string]int{
		`null`: 0, `{}`: 0, `[]`: 0, `{"max-connections": 5}`: 0, `{"max-connections": -1}`: 0,
		`{"max-connections": 5, "max-channels": 9}`: 1, `{"max-connections": "5"}`: 1, `[5]`: 1, `5`: 1,
	} {
		var limits any
		require.NoError(t, json.Unmarshal([]byte(text), &limits))
		notes, err := ApplyLimits(&access.User{}, limits)
		require.NoError(t, err)
		require.Len(t, notes, count, text)
	}
}
