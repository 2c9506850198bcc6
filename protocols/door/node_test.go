package door_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// These tests use the port of a real node, through its HTTP door.

type answer struct {
	status int
	body   string
}

// caller sends requests with a token, which may be "".
type caller struct {
	node  *doortest.Node
	token string
}

func (c caller) do(ctx context.Context, method, url, body string) answer {
	r, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return answer{0, err.Error()}
	}
	if c.token != "" {
		r.Header.Set("Authorization", "Bearer "+c.token)
	}
	response, err := c.node.Client.Do(r)
	if err != nil {
		return answer{0, err.Error()}
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return answer{response.StatusCode, string(text)}
}

func (c caller) post(ctx context.Context, path string) answer {
	return c.do(ctx, http.MethodPost, c.node.URL+"/v1/queues/q/"+path, "")
}

// poll begins a long poll, and returns when the node has so many.
func (c caller) poll(t *testing.T, waiting int) <-chan answer {
	answered := make(chan answer, 1)
	go func() { answered <- c.post(t.Context(), "take?wait_ms=60000") }()
	scheme, _, _ := strings.Cut(c.node.URL, ":")
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		metrics := c.do(context.Background(), http.MethodGet, scheme+"://"+c.node.Config.HTTP+"/metrics", "")
		assert.Contains(t, metrics.body, "\nferry_door_waiting_takes "+strconv.Itoa(waiting)+"\n")
	}, time.Minute, 10*time.Millisecond)
	return answered
}

func want(t *testing.T, status int, text string, got answer) {
	t.Helper()
	require.Equal(t, status, got.status, got.body)
	require.Contains(t, got.body, text)
}

func TestRequestsShareOneConnectionOfTheirUser(t *testing.T) {
	t.Parallel()
	n, ctx := doortest.StartSecure(t), t.Context()
	require.NoError(t, n.Conn.CreateQueue(ctx, "q", client.QueueSettings{}))
	user := access.User{Name: "app", Publish: []string{"q"}, Consume: []string{"q"}, Look: []string{"q"}, Connections: 1}
	second, secret := access.NewToken(user.Name, time.Now(), time.Time{})
	app := caller{n, n.AddUser(&user)}
	user.Tokens = append(user.Tokens, second)
	n.SetUser(user)

	polled := app.poll(t, 1)
	want(t, 200, `"id"`, app.post(ctx, "messages"))
	want(t, 200, `"handle"`, <-polled)

	began := time.Now()
	want(t, 429, "limit of 1 connection", caller{n, secret.Reveal()}.post(ctx, "messages"))
	if !testing.Short() {
		require.Less(t, time.Since(began), 5*time.Second)
	}

	// The end of a token ends its long poll too.
	polled = app.poll(t, 1)
	user.Tokens = user.Tokens[1:]
	n.SetUser(user)
	want(t, 401, "denied", app.post(ctx, "messages"))
	select {
	case a := <-polled:
		want(t, 401, "the login has ended", a)
	case <-time.After(time.Minute):
		require.Fail(t, "the long poll goes on")
	}
	app.token = secret.Reveal()

	// So does the end of its user.
	polled = app.poll(t, 1)
	_, err := n.Conn.ChangeAccess(ctx, func(d *access.Document) error { d.Remove(user.Name); return nil })
	require.NoError(t, err)
	require.Contains(t, (<-polled).body, `"denied"`)
}

func TestAMalformedTokenIsRefusedOnAnOpenCluster(t *testing.T) {
	t.Parallel()
	n := doortest.Start(t)
	for _, token := range []string{"nonsense", " "} {
		want(t, 401, "token", caller{n, token}.post(t.Context(), "take"))
	}
}

func TestLongPollsLeaveRoomAndEndEmptyWithTheNode(t *testing.T) {
	t.Parallel()
	n := doortest.Start(t, "--connections", "8")
	require.NoError(t, n.Conn.CreateQueue(t.Context(), "q", client.QueueSettings{}))
	anonymous := caller{node: n}
	var polls []<-chan answer
	for i := range 7 {
		polls = append(polls, anonymous.poll(t, i+1))
	}
	want(t, 429, "7 long polls", anonymous.post(t.Context(), "take?wait_ms=1000"))
	want(t, 200, `"messages":[]`, anonymous.post(t.Context(), "take"))

	n.Stop()
	for _, polled := range polls {
		want(t, 200, `"messages":[]`, <-polled)
	}
	_, err := net.Dial("tcp", n.Config.API)
	require.Error(t, err)
}
