package shell

import (
	"crypto/rand"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestHeadersAreVariables(t *testing.T) {
	require.Equal(t, []string{"FERRY_HEADER_A_B=1,2", "FERRY_HEADER_TRACEPARENT=00-1", "TRACEPARENT=00-1"},
		headerVariables(client.Header{"traceparent": {"00-1"}, "a-b": {"1", "2"}, "zero": {"\x00"}}))
}

func TestOutputOfACommandIsBounded(t *testing.T) {
	_, err := io.Copy(new(output), io.LimitReader(rand.Reader, api.MaxBodyBytesV4+1))
	require.ErrorIs(t, err, errOutput)
}
