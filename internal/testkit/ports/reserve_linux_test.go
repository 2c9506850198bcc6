package ports

import (
	"fmt"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// triesVariable is set in a child process: the child tries to reserve this port.
const triesVariable = "FERRY_PORTS_TEST_TRIES"

func TestMain(m *testing.M) {
	if port := 0; os.Getenv(triesVariable) != "" {
		if _, err := fmt.Sscan(os.Getenv(triesVariable), &port); err != nil {
			panic(err) // the test always passes a number
		}
		if _, err := reserve(port); err != nil {
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func TestNoPortIsGivenToTwoProcesses(t *testing.T) {
	port, _, err := Free()
	require.NoError(t, err)
	other := func(port int) error {
		c := exec.Command("/proc/self/exe")
		c.Env = append(os.Environ(), fmt.Sprintf("%s=%d", triesVariable, port))
		return c.Run()
	}
	require.Error(t, other(port))
	require.NoError(t, other(portMax), "a port that no process has")
}

func TestAPortIsFreeWhileProcessesStart(t *testing.T) {
	var starts sync.WaitGroup
	defer starts.Wait()
	var left atomic.Int32
	left.Store(200)
	for range 4 {
		starts.Go(func() {
			for left.Add(-1) > 0 {
				assert.NoError(t, exec.Command("true").Run())
			}
		})
	}
	for address := ForTest(t); left.Load() > 0; {
		require.NoError(t, probe(address), "a child process has the socket of the last probe")
	}
}
