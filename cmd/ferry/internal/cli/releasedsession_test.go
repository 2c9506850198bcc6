//go:build e2e

package cli

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	machine "github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A program that was built with the Go client of the last release gets the answers that it
// knows. testdata/released has a session of that client with a node of that release, and
// testdata/session the program that recorded it. Here the same frames go to a node of this build. Each
// answer must be equal; only values at the end of an array may be added.
func TestReleasedClientSession(t *testing.T) {
	t.Parallel()
	const entriesBefore = 20 // in the log of the recorded node
	for _, version := range []machine.Version{machine.VersionServed, machine.VersionCurrent} {
		t.Run(fmt.Sprint("version ", version), func(t *testing.T) {
			o := newOneNode(t)
			// The client learns the largest size of a message, whose default depends on the machine.
			o.args = append(o.args, "--machine-version", fmt.Sprint(version), "--message-max", "2MiB")
			o.start(t)
			require.Eventually(t, func() bool { return o.machineVersion(t) == version }, time.Minute, 20*time.Millisecond)
			replaySession(t, o, released(lastRelease, "session.txt"), entriesBefore)
		})
	}
}

// machineVersion returns the version in force. It opens no session, which would be an entry.
func (o *oneNode) machineVersion(t *testing.T) (v machine.Version) {
	if _, rest, found := strings.Cut(o.ferry(t, "", "cluster", "status").out, "machine version "); found {
		_, _ = fmt.Sscanf(rest, "%d", &v)
	}
	return v
}

// fillLog adds entries that change nothing, until the log has a given length. Raising the machine
// version takes one entry or several, and the answers of a session have the indexes.
func fillLog(t *testing.T, conn net.Conn, length uint64) {
	for index := uint64(0); index != length; {
		unknown := transport.Attach{Handle: 100, Session: api.SessionID{1}, Epoch: 1}
		_, err := conn.Write(transport.AppendFrame(nil, transport.Frame{Op: transport.OpAttach, Stream: 1000, Payload: unknown.AppendTo(nil)}))
		require.NoError(t, err)
		frame, err := transport.ReadFrame(conn, nil, transport.PeerFrameMax)
		require.NoError(t, err)
		var events transport.Events
		require.NoError(t, events.Decode(frame.Payload))
		require.Len(t, events.Results, 1)
		require.Greater(t, events.Results[0].Index, index)
		index = events.Results[0].Index
		require.LessOrEqual(t, index, length)
	}
}

func replaySession(t *testing.T, o *oneNode, path string, before uint64) {
	conn, err := net.Dial("tcp", strings.TrimPrefix(o.url, "ferry://"))
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))

	f, err := os.Open(path)
	require.NoError(t, err)
	defer f.Close()
	answers := map[string]any{}    // of this node, that the recording has not had yet
	asksUsers := map[uint32]bool{} // by stream
	answersOf := func(f transport.Frame) map[string]any {
		if f.Op == transport.OpQueryReply && asksUsers[f.Stream] {
			f.Payload = usersAsRead(t, f.Payload)
		}
		return answersIn(t, f)
	}
	sent, compared := 0, 0
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		from, digits, _ := strings.Cut(lines.Text(), " ")
		b, err := hex.DecodeString(digits)
		require.NoError(t, err)
		if from == ">" {
			_, err := conn.Write(b)
			require.NoError(t, err)
			sent++
			var q transport.Query
			if f, _, err := transport.DecodeFrame(b, transport.PeerFrameMax); err == nil { // the preface is no frame
				asksUsers[f.Stream] = f.Op == transport.OpQuery && q.Decode(f.Payload) == nil && q.Kind == transport.QueryAccess
			}
			continue
		}
		recorded, _, err := transport.DecodeFrame(b, transport.PeerFrameMax)
		require.NoError(t, err)
		for key, was := range answersOf(recorded) {
			for answers[key] == nil {
				frame, err := transport.ReadFrame(conn, nil, transport.PeerFrameMax)
				require.NoError(t, err, "after %d frames: no answer %s: %v", sent, key, was)
				for key, now := range answersOf(frame) {
					answers[key] = now
				}
			}
			if !extendsAnswer(answers[key], was) {
				t.Errorf("after %d frames: %s\nnow %v\nwas %v", sent, key, answers[key], was)
			}
			delete(answers, key)
			compared++
		}
		if recorded.Op == transport.OpHelloOK {
			fillLog(t, conn, before)
		}
	}
	require.NoError(t, lines.Err())
	require.Empty(t, answers)
	require.Greater(t, compared, 45)
}

// usersAsRead returns a reply to the query "access" as the released client reads it. A node of that release sends
// several forms of the document, of which the client takes the most complete. It also leaves out empty extras.
func usersAsRead(t *testing.T, payload []byte) []byte {
	var reply transport.QueryReply
	var d transport.AccessDocument
	require.NoError(t, reply.Decode(payload))
	require.NoError(t, d.Decode(reply.Body))
	for _, form := range [][]byte{d.FullDocument, d.PartsDocument} {
		if len(form) > 0 {
			d.Document = form
		}
	}
	d.FullDocument, d.PartsDocument, d.FullRevision = nil, nil, max(d.Revision, d.FullRevision)
	if len(d.Extras) == 0 {
		d.Extras = new(access.Extras).Encode()
	}
	reply.Body = d.AppendTo(nil)
	return reply.AppendTo(nil)
}

// answersIn returns the results, deliveries and other answers of a frame by a key that
// does not depend on how a node puts them together.
func answersIn(t *testing.T, f transport.Frame) map[string]any {
	t.Helper()
	out := map[string]any{}
	if f.Op != transport.OpEvents {
		value := valueOf(f.Payload)
		if f.Op == transport.OpHelloOK {
			const clusterID, machineVersion = 1, 13
			fields := value.([]any)
			fields[clusterID] = nil
			if len(fields) > machineVersion {
				fields[machineVersion] = nil
			}
		}
		out[fmt.Sprintf("%v of stream %d", f.Op, f.Stream)] = value
		return out
	}
	for list, items := range valueOf(f.Payload).([]any) {
		for _, item := range items.([]any) {
			fields := item.([]any)
			key := fmt.Sprintf("result of stream %v", fields[0])
			if list == 1 {
				key = fmt.Sprintf("delivery to consumer %v under token %v", fields[1], fields[4])
			} else if list > 1 {
				key = fmt.Sprintf("event %d of %v", list, fields[0])
			}
			out[key] = item
		}
	}
	return out
}

// valueOf returns the value of msgpack, also of that in a binary.
func valueOf(b []byte) any {
	d := msgpack.NewDecoder(bytes.NewReader(b))
	v, err := d.DecodeInterface()
	if _, list := v.([]any); err != nil || !list {
		return b
	}
	if _, err := d.DecodeInterface(); err == nil {
		return b // more than one value: a message
	}
	return v
}

// extendsAnswer reports whether now is was with, at most, further elements in its arrays.
// Times and addresses are different in each run, and sentences for people may be reworded.
func extendsAnswer(now, was any) bool {
	switch was := was.(type) {
	case []any:
		now, ok := now.([]any)
		if !ok || len(now) < len(was) {
			return false
		}
		for i := range was {
			if !extendsAnswer(now[i], was[i]) {
				return false
			}
		}
		return true
	case []byte:
		now, ok := now.([]byte)
		list, nested := valueOf(was).([]any)
		return ok && ((nested && extendsAnswer(valueOf(now), list)) || bytes.Equal(now, was))
	case string:
		now, ok := now.(string)
		return ok && (now == was || (isAddress(now) && isAddress(was)) || (isSentence(now) && isSentence(was)))
	}
	if now, was, ok := integers(now, was); ok {
		return now == was || (isTime(now) && isTime(was))
	}
	return reflect.DeepEqual(now, was)
}

func integers(now, was any) (n, w int64, ok bool) {
	a, b := reflect.ValueOf(now), reflect.ValueOf(was)
	if kind := reflect.TypeFor[int64](); !a.IsValid() || !b.IsValid() || !a.CanConvert(kind) || !b.CanConvert(kind) {
		return 0, 0, false
	}
	return a.Convert(reflect.TypeFor[int64]()).Int(), b.Convert(reflect.TypeFor[int64]()).Int(), true
}

// isTime reports whether a number is of milliseconds since 1970, in this century.
func isTime(n int64) bool {
	at := time.UnixMilli(n)
	return at.Year() > 2020 && at.Year() < 2100
}

func isAddress(text string) bool {
	_, _, err := net.SplitHostPort(text)
	return err == nil
}

func isSentence(s string) bool { return strings.Contains(s, " ") }
