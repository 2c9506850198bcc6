package transport

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// specification returns the text of protocol.md and protocol-nodes.md.
func specification(t *testing.T) string {
	t.Helper()
	var text []byte
	for _, page := range []string{"protocol.md", "protocol-nodes.md"} {
		b, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		text = append(text, b...)
	}
	return string(text)
}

// explained returns the golden blocks of testdata/golden/README.md: hex, with a
// comment after # on each line.
func explained(t *testing.T) map[string][]byte {
	t.Helper()
	f, err := os.Open("testdata/golden/README.md")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	out := map[string][]byte{}
	name := ""
	for lines := bufio.NewScanner(f); lines.Scan(); {
		line := lines.Text()
		if block, ok := strings.CutPrefix(line, "```golden "); ok {
			name = block
			out[name] = []byte{}
			continue
		}
		if strings.HasPrefix(line, "```") {
			name = ""
		}
		if name == "" {
			continue
		}
		digits, _, _ := strings.Cut(line, "#")
		b, err := hex.DecodeString(strings.Join(strings.Fields(digits), ""))
		if err != nil {
			t.Errorf("%s: %q: %v", name, line, err)
		}
		out[name] = append(out[name], b...)
	}
	return out
}

// TestExplainedFramesAreTheGoldenOnes compares the frames that the README of the
// golden files explains with these files.
func TestExplainedFramesAreTheGoldenOnes(t *testing.T) {
	blocks := explained(t)
	for _, name := range []string{"preface-client", "hello", "hellook", "open", "attach", "publish", "settle", "commit", "amend", "events-answers", "events", "error", "record/plain", "record/rich"} {
		if blocks[name] == nil {
			t.Errorf("%s is not explained", name)
		}
	}
	for name, got := range blocks {
		path := filepath.Join("testdata", "golden", name+".hex")
		if record, ok := strings.CutPrefix(name, "record/"); ok {
			path = filepath.Join("record", "testdata", "golden", record+".hex")
		}
		if want := hexFile(t, path); !bytes.Equal(got, want) {
			t.Errorf("%s explains\n%x\nthe golden file has\n%x", name, got, want)
		}
	}
}

// TestSpecificationNamesEverything finds operations, codes and causes that the
// specification does not have under their numbers.
func TestSpecificationNamesEverything(t *testing.T) {
	text := specification(t)
	for op, name := range opNames {
		if !strings.Contains(text, "\n| "+strconv.Itoa(int(op))+" | `"+name+"` |") {
			t.Errorf("%s (%d) is missing", name, op)
		}
	}
	for code, name := range api.CodeNames {
		if !strings.Contains(text, "\n| "+strconv.Itoa(int(code))+" | "+name+" |") {
			t.Errorf("code %d, %s, is missing", code, name)
		}
	}
	for cause, name := range api.CauseNames {
		if !strings.Contains(text, "\n| "+strconv.Itoa(int(cause))+" | "+name+" |") {
			t.Errorf("cause %d, %s, is missing", cause, name)
		}
	}
}

// TestSpecificationNamesEveryKind finds kinds of explanations, of events of a
// message and of requests between nodes that the specification does not have.
func TestSpecificationNamesEveryKind(t *testing.T) {
	text := specification(t)
	for file, want := range map[string]int{"api/explain.go": 40, "../cluster/requests.go": 9, "../cluster/internal/snapshot/requests.go": 4} {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		kinds := regexp.MustCompile(`(?m)^\t(?:Explain|Trace|Request)\w+ += ("[\w-]+")`).FindAllSubmatch(source, -1)
		if len(kinds) < want {
			t.Fatalf("%s: %d kinds found", file, len(kinds))
		}
		for _, k := range kinds {
			if !strings.Contains(text, string(k[1])) {
				t.Errorf("%s is missing", k[1])
			}
		}
	}
}

// TestSpecificationHasEveryField compares the number of fields that the
// specification gives for each frame and struct with the bytes that are sent.
func TestSpecificationHasEveryField(t *testing.T) {
	text := specification(t)
	fields := map[string]int{}
	for _, row := range regexp.MustCompile("(?m)^\\| (?:\\d+ \\| )?`(\\w+)` \\| `\\[(.*?)\\]`").FindAllStringSubmatch(text, -1) {
		fields[row[1]] = len(regexp.MustCompile("[,;] ").Split(row[2], -1))
	}
	fields["QueueSettings"] = len(regexp.MustCompile(`(?m)^\| \d+ \| \w+ \| u?int\d+ \||^\| \d+ \| \w+ \| bool \|`).FindAllString(text, -1))

	sent := map[string]int{}
	for _, s := range samples(t) {
		if s.body != nil {
			c := wire.NewCursor(s.payload())
			sent[s.op.String()] = max(sent[s.op.String()], c.ArrayLen(99))
		}
	}
	for _, s := range []any{
		OpHeader{}, GroupInfo{}, NodeInfo{}, Result{}, Delivery{}, Closed{}, Answer{}, ClusterInfo{}, GroupStatus{}, MemberInfo{},
		BrowseQuery{}, BrowseID{}, BrowseReply{}, BrowsedMessage{}, ExplainQuery{}, ExplainReason{}, TimelineQuery{}, TraceReply{}, TraceEvent{},
		BackupRead{}, BackupPiece{}, RestoreWrite{}, RestoreReply{}, AccessDocument{}, Identity{},
		ConnectionClose{}, Workload{}, ConnectionInfo{}, NodeFault{}, ConnectionList{}, ConsumerInfo{}, ConsumerList{},
		ShardList{}, ShardInfo{}, ReplicaWait{}, PlacedNode{}, ShardChange{}, ReplicaChange{}, ShardRecovery{}, NamePlacement{}, PlacementChange{}, ShardReply{}, Move{},
		PeerResult{}, PeerDelivery{}, PeerClosed{}, PeerAnswer{},
		api.SettleItem{}, api.AmendItem{}, api.QueueSettings{}, api.TopicSettings{}, api.Verdict{}, api.Death{}, api.Attempt{},
		api.QueueInfo{}, api.BreakerInfo{}, api.TopicInfo{}, api.TenantInfo{}, api.NodeWarning{}, api.NodeUsage{}, api.HeldQueue{}, api.Remedy{}, api.Taker{},
		api.Label{}, api.OptionsChange{}, api.QueueRules{}, api.Limit{}, api.DeadLetterRoute{},
		api.Exchange{}, api.ExchangeInfo{}, api.Binding{}, api.BindingInfo{},
		api.Timing{}, api.ScheduleInfo{}, api.DropInfo{}, api.PolicyChange{},
	} {
		sent[reflect.TypeOf(s).Name()] = reflect.TypeOf(s).NumField()
	}
	sent["Delivery"]-- // Sharers stays in the process
	if len(sent) < 60 {
		t.Errorf("only %d frames and structs were found", len(sent))
	}
	for name, n := range sent {
		if fields[name] != n {
			t.Errorf("%s has %d fields, the specification gives %d", name, n, fields[name])
		}
	}
}
