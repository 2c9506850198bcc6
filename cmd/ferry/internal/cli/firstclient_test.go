//go:build e2e

package cli

import (
	"encoding/hex"
	"flag"
	"fmt"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/ferrymq/ferrymq/transport"
)

var firstClientNode = flag.String("node", "", "address of a node for TestFirstClient; without it the test starts one")

// TestFirstClient sends the frames of the first client in transport/protocol.md and compares
// the node's answers.
func TestFirstClient(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../../transport/protocol.md")
	require.NoError(t, err)
	_, script, found := strings.Cut(string(page), "```client\n")
	require.True(t, found)
	script, _, _ = strings.Cut(script, "```")

	address := *firstClientNode
	if address == "" {
		o := newOneNode(t)
		o.start(t)
		address = strings.TrimPrefix(o.url, "ferry://")
		// That client does not retry operations that a node without a leader refuses.
		r := ferry(t, map[string]string{"FERRY_URL": o.url}, "", "queue", "create", "first")
		require.Equal(t, ExitOK, r.code, r.err)
	}
	conn, err := net.Dial("tcp", address)
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))

	c := &firstClient{t: t, conn: conn, known: map[string]any{}}
	lines := 0
	for line := range strings.Lines(script) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		lines++
		c.run(line)
	}
	require.Greater(t, lines, 15)
}

// firstClient runs the lines of the page. Results and deliveries arrive inside
// Events frames, and wait here for the line that expects them.
type firstClient struct {
	t       *testing.T
	conn    net.Conn
	arrived map[string][]any
	known   map[string]any // values of names like $token
}

func (c *firstClient) run(line string) {
	if text, ok := strings.CutPrefix(line, "preface"); ok {
		preface, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
		require.NoError(c.t, err, line)
		_, err = c.conn.Write(preface)
		require.NoError(c.t, err)
		return
	}
	parts := regexp.MustCompile(`^(?:(\d+) -> |<- )(\w+) +(\[.*\])$`).FindStringSubmatch(line)
	require.NotNil(c.t, parts, line)
	values := &notation{t: c.t, tokens: regexp.MustCompile(`\.\.\.|\$\w+|h'[^']*'|"[^"]*"|[\w-]+|[\[\]]`).FindAllString(parts[3], -1)}
	value := values.next()
	if parts[1] == "" {
		c.match(value, c.receive(parts[2]), line)
		return
	}
	stream, err := strconv.ParseUint(parts[1], 10, 32)
	require.NoError(c.t, err)
	payload, err := msgpack.Marshal(c.fill(value))
	require.NoError(c.t, err)
	_, err = c.conn.Write(transport.AppendFrame(nil, transport.Frame{Op: opNamed(c.t, parts[2]), Stream: uint32(stream), Payload: payload}))
	require.NoError(c.t, err)
}

// receive returns the next frame, result or delivery.
func (c *firstClient) receive(name string) any {
	for len(c.arrived[name]) == 0 {
		f, err := transport.ReadFrame(c.conn, nil, transport.FrameMax)
		require.NoError(c.t, err)
		if f.Op == transport.OpPing {
			continue
		}
		var body []any
		require.NoError(c.t, msgpack.Unmarshal(f.Payload, &body))
		if c.arrived == nil {
			c.arrived = map[string][]any{}
		}
		if f.Op != transport.OpEvents {
			c.arrived[f.Op.String()] = append(c.arrived[f.Op.String()], body)
			require.NotEqual(c.t, transport.OpError, f.Op, "%v", body)
			continue
		}
		for i, kind := range []string{"Result", "Delivery"} {
			c.arrived[kind] = append(c.arrived[kind], body[i].([]any)...)
		}
	}
	first := c.arrived[name][0]
	c.arrived[name] = c.arrived[name][1:]
	return first
}

// match compares an answer with the page, and stores new names.
func (c *firstClient) match(want, got any, line string) {
	list, ok := want.([]any)
	if !ok {
		if name, ok := want.(variable); ok {
			c.known[string(name)] = got
			return
		}
		require.Equal(c.t, fmt.Sprint(want), fmt.Sprint(got), "%s: %v", line, got)
		return
	}
	values, ok := got.([]any)
	require.True(c.t, ok, line)
	for i, w := range list {
		if w == variable("...") {
			return
		}
		require.Greater(c.t, len(values), i, line)
		c.match(w, values[i], fmt.Sprintf("%s (answer %v)", line, got))
	}
	require.Len(c.t, values, len(list), line)
}

// fill replaces names by their values.
func (c *firstClient) fill(value any) any {
	switch v := value.(type) {
	case variable:
		require.Contains(c.t, c.known, string(v))
		return c.known[string(v)]
	case []any:
		for i := range v {
			v[i] = c.fill(v[i])
		}
	}
	return value
}

type variable string

// notation reads the values of the page: numbers, true, "text", h'hex', $name,
// and lists of these.
type notation struct {
	t      *testing.T
	tokens []string
}

func (n *notation) next() any {
	require.NotEmpty(n.t, n.tokens)
	token := n.tokens[0]
	n.tokens = n.tokens[1:]
	switch {
	case token == "[":
		list := []any{}
		for len(n.tokens) > 0 && n.tokens[0] != "]" {
			list = append(list, n.next())
		}
		require.NotEmpty(n.t, n.tokens)
		n.tokens = n.tokens[1:]
		return list
	case token == "true", token == "false":
		return token == "true"
	case token == "...", token[0] == '$':
		return variable(token)
	case token[0] == '"':
		return strings.Trim(token, `"`)
	case strings.HasPrefix(token, "h'"):
		b, err := hex.DecodeString(strings.ReplaceAll(strings.Trim(token, "h'"), " ", ""))
		require.NoError(n.t, err)
		return b
	}
	number, err := strconv.ParseInt(token, 10, 64)
	require.NoError(n.t, err)
	return number
}

func opNamed(t *testing.T, name string) transport.Op {
	for op := range transport.Op(256) {
		if op.String() == name {
			return op
		}
	}
	t.Fatalf("there is no operation %s", name)
	return 0
}
