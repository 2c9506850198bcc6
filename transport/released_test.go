package transport

import (
	"bufio"
	"encoding/hex"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/vmihailenco/msgpack/v5"
)

// TestReleasedFramesAreUnderstood decodes the frames of a released build and encodes
// them again. Each value must be where it was; only new values may follow.
func TestReleasedFramesAreUnderstood(t *testing.T) {
	for _, release := range []string{"a5fe9ad", "80cf660b", "3b8d04a4", "0ea65b3a", "0064380b", "d99f8c0c", "88edaa1e", "3226c39e", "f0fe39af", "c39d8892"} {
		t.Run(release, func(t *testing.T) { checkReleasedFrames(t, "testdata/released-"+release+".txt") })
	}
}

func checkReleasedFrames(t *testing.T, path string) {
	known := map[string]sample{}
	for _, s := range samples(t) {
		known[s.name] = s
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	frames := 0
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		name, digits, _ := strings.Cut(lines.Text(), " ")
		if name == "#" {
			continue
		}
		frames++
		b, err := hex.DecodeString(digits)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		frame, _, err := DecodeFrame(b, PeerFrameMax)
		s, ok := known[name]
		if err != nil || !ok || frame.Op != s.op {
			t.Errorf("%s: op %v, %v", name, frame.Op, err)
			continue
		}
		if s.body == nil {
			continue
		}
		body := s.empty()
		if err := body.Decode(frame.Payload); err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if !extends(values(t, body.AppendTo(nil)), values(t, frame.Payload)) {
			t.Errorf("%s: decoded as %+v", name, body)
		}
	}
	if frames < 60 || lines.Err() != nil {
		t.Errorf("%d frames, %v", frames, lines.Err())
	}
}

func values(t *testing.T, payload []byte) (tree any) {
	t.Helper()
	if err := msgpack.Unmarshal(payload, &tree); err != nil {
		t.Fatal(err)
	}
	return tree
}

// extends reports whether now is old with, at most, further elements in its arrays.
func extends(now, old any) bool {
	list, ok := old.([]any)
	if !ok {
		return reflect.DeepEqual(now, old)
	}
	longer, ok := now.([]any)
	if !ok || len(longer) < len(list) {
		return false
	}
	for i := range list {
		if !extends(longer[i], list[i]) {
			return false
		}
	}
	return true
}

// TestAddedFieldsAreOptional adds a field to every struct that the msgpack library
// encodes. What a build without the field sent is still read, and the field is zero.
func TestAddedFieldsAreOptional(t *testing.T) {
	all := map[reflect.Type]bool{}
	for _, s := range samples(t) {
		if s.body != nil {
			structsIn(reflect.TypeOf(s.body), all)
		}
	}
	for _, v := range []any{QueueList{}, TopicList{}, TenantList{}, BrowseQuery{}, BrowseReply{}, ExplainReply{}, TraceQuery{}, TraceReply{}, ClusterInfo{}, ConnectionList{}, ConsumerList{}, ConnectionClose{}} {
		structsIn(reflect.TypeOf(v), all)
	}
	if len(all) < 60 {
		t.Errorf("only %d structs", len(all))
	}
	for of := range all {
		if _, raw := of.FieldByName("Records"); raw {
			continue // encoded by hand
		}
		sent := Marshal(reflect.New(of).Interface())
		var fields []reflect.StructField
		for i := range of.NumField() {
			f := of.Field(i)
			f.Anonymous = false
			fields = append(fields, f)
		}
		fields = append(fields, reflect.StructField{Name: "Added", Type: reflect.TypeFor[GroupInfo]()})
		got := reflect.New(reflect.StructOf(fields))
		got.Elem().FieldByName("Added").Set(reflect.ValueOf(GroupInfo{Group: 1}))
		if err := Unmarshal(sent, got.Interface()); err != nil || !got.Elem().FieldByName("Added").IsZero() {
			t.Errorf("%s with a further field: %v, %+v", of, err, got.Elem())
		}
	}
}

func structsIn(t reflect.Type, all map[reflect.Type]bool) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice:
		structsIn(t.Elem(), all)
	case reflect.Struct:
		if all[t] {
			return
		}
		all[t] = true
		for i := range t.NumField() {
			structsIn(t.Field(i).Type, all)
		}
	}
}
