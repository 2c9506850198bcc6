package server

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/server/config"
)

// readyLines collects the lines of a JSON log that say that the node is ready.
type readyLines struct {
	mu  sync.Mutex
	all []map[string]string
}

func (r *readyLines) Write(line []byte) (int, error) {
	if !bytes.Contains(line, []byte(`"msg":"ready for clients"`)) {
		return len(line), nil
	}
	var fields map[string]string
	err := json.Unmarshal(line, &fields)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = append(r.all, fields)
	return len(line), err
}

func (r *readyLines) get() []map[string]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.all
}

func superviseLogged(t *testing.T, c *config.Config, log io.Writer) (stop func()) {
	c.LogFormat = "json"
	s, err := Supervise(c, NewLogger(c, log), "test")
	require.NoError(t, err)
	stop = func() {
		s.Stop()
		require.NoError(t, s.Wait())
	}
	t.Cleanup(stop)
	return stop
}

func TestNodeSaysOnceThatItIsReadyAndWhere(t *testing.T) {
	t.Parallel()
	var log readyLines
	stop := superviseLogged(t, nodeConfig(t, config.ConsoleRead), &log)
	require.Eventually(t, func() bool { return len(log.get()) > 0 }, time.Minute, time.Millisecond)
	line := log.get()[0]

	conn, err := client.Dial(t.Context(), line["url"])
	require.NoError(t, err)
	require.NoError(t, conn.CreateQueue(t.Context(), "q", client.QueueSettings{}))
	require.NoError(t, conn.Close())
	page, err := http.Get(line["console"])
	require.NoError(t, err)
	require.NoError(t, page.Body.Close())
	require.Equal(t, http.StatusOK, page.StatusCode)

	time.Sleep(3 * readyPoll)
	stop()
	require.Len(t, log.get(), 1)
}

func TestNodeWithoutAClusterDoesNotSayThatItIsReady(t *testing.T) {
	t.Parallel()
	var log readyLines
	c := nodeConfig(t, config.ConsoleRead)
	c.BootstrapExpect = 0
	stop := superviseLogged(t, c, &log)
	time.Sleep(5 * readyPoll)
	stop()
	require.Empty(t, log.get())
}

func TestAddressesOfTheReadyLine(t *testing.T) {
	for _, c := range []struct{ http, bound, console, cert, wantURL, wantConsole string }{
		{"127.0.0.1:7702", "127.0.0.1:7702", "read", "", "ferry://a.example:7700", "http://127.0.0.1:7702/console/"},
		{"0.0.0.0:7702", "[::]:7702", "write", "node.pem", "ferrys://a.example:7700", "https://a.example:7702/console/"},
		{"a.example:7702", "10.0.0.1:7702", "read", "node.pem", "ferrys://a.example:7700", "https://a.example:7702/console/"},
		{"other.example:7702", "10.0.0.2:7702", "read", "", "ferry://a.example:7700", "http://10.0.0.2:7702/console/"},
		{"0.0.0.0:7702", "[::]:7702", "off", "", "ferry://a.example:7700", "off"},
		{"off", "off", "read", "", "ferry://a.example:7700", "off"},
	} {
		conf := &config.Config{AdvertiseClient: "a.example:7700", HTTP: c.http, Console: c.console, TLSCert: c.cert}
		require.Equal(t, c.wantURL, clientURL(conf))
		require.Equal(t, c.wantConsole, consoleURL(conf, c.bound))
	}
}
