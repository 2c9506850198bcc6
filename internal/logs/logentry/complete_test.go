package logentry

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/logs/logjson"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// examples are one command of every kind.
var examples = []command.Command{
	&command.Leader{}, &command.DetachNode{}, &command.Open{}, &command.Attach{}, &command.Detach{}, &command.End{}, &command.Publish{}, &command.Settle{},
	&command.Consume{}, &command.SetCredit{}, &command.Cancel{}, &command.Credit{}, &command.QueueCreate{}, &command.QueueUpdate{}, &command.QueueDelete{},
	&command.QueueChange{}, &command.QueueOptions{}, &command.QueueTouch{}, &command.QueuePurge{}, &command.QueuePause{}, &command.SetVersion{}, &command.Checkpoint{}, &command.Commit{}, &command.Amend{}, &command.Breaker{},
	&command.GroupResume{}, &command.TenantWeight{}, &command.TopicCreate{}, &command.TopicDelete{}, &command.Subscribe{}, &command.Request{},
	&command.Reply{}, &command.Await{}, &command.AccessSet{}, &command.Certificates{}, &command.PoliciesDone{}, &command.LayoutSet{}, &command.Copy{}, &command.Take{},
	&command.Route{}, &command.Schedule{}, &command.ScheduleTick{}, &command.ProcessEnded{}, &command.Pace{}, &command.Brake{},
	&command.ExchangeCreate{}, &command.ExchangeRelabel{}, &command.ExchangeDelete{}, &command.Bind{}, &command.Unbind{}, &command.Keep{}, &command.Replay{},
}

// The conversion keeps every field of a command, so that two logs that differ
// anywhere differ after it. Secrets are the exception.
func TestEveryFieldIsTranslated(t *testing.T) {
	kinds := map[command.Kind]bool{}
	for _, c := range examples {
		kinds[c.Kind()] = true
		full := reflect.ValueOf(c).Elem()
		fill(full)
		want := describe(c)
		require.NotEmpty(t, want.Kind, "%T", c)
		eachField(full, fmt.Sprintf("%T", c), func(path string, f reflect.Value) {
			if strings.HasSuffix(path, ".Secret") {
				return
			}
			old := reflect.New(f.Type()).Elem()
			old.Set(f)
			f.SetZero()
			require.NotEqual(t, want, describe(c), path)
			f.Set(old)
		})
		require.Equal(t, want, describe(c))
	}
	require.Len(t, kinds, command.Kinds-1, "every kind except Unread has an example")
}

// fill sets every field to something.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString("x")
	case reflect.Struct:
		for i := range v.NumField() {
			fill(v.Field(i))
		}
	case reflect.Slice:
		if v.Type() == reflect.TypeFor[[]byte]() {
			v.SetBytes(recordsOf(&record.Message{Body: []byte("body")}))
			return
		}
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Array:
		v.Index(0).SetUint(1)
	default:
		if v.CanInt() {
			v.SetInt(1)
		} else {
			v.SetUint(1)
		}
	}
}

// eachField visits every field that is no struct, also within slices.
func eachField(v reflect.Value, path string, visit func(path string, f reflect.Value)) {
	for i := range v.NumField() {
		f, at := v.Field(i), path+"."+v.Type().Field(i).Name
		switch {
		case f.Kind() == reflect.Struct:
			eachField(f, at, visit)
			continue
		case f.Kind() == reflect.Slice && f.Type().Elem().Kind() == reflect.Struct:
			eachField(f.Index(0), at, visit)
		}
		visit(at, f)
	}
}

func recordsOf(all ...*record.Message) (records []byte) {
	for _, m := range all {
		b, err := record.Append(nil, m)
		if err != nil {
			panic(err) // the test's own message
		}
		records = wire.AppendBytes(records, b)
	}
	return records
}

// The attributes of each message stand beside its body.
func TestAttributes(t *testing.T) {
	priority := uint8(0)
	with := &record.Message{Body: []byte("p1-2 .."), GroupKey: "g", Priority: &priority, TTLMillis: 1, DelayMillis: 2,
		DeliverAtMillis: 3, DedupID: "d", Tenant: "t", Subject: "s.u", ReplyTo: "r", DeadlineMillis: 4,
		ContentType: "text/plain", CorrelationID: "c"}
	plain := &record.Message{Body: []byte("p1-1")}
	want := logjson.Messages{
		Bodies: []string{"p1-1", "p1-2 .."}, Sizes: []int{4, 7},
		Attributes: []logjson.Attributes{{}, {Priority: &priority, Group: "g", TTLMillis: 1, DelayMillis: 2,
			DeliverAtMillis: 3, DedupID: "d", Tenant: "t", Subject: "s.u", ReplyTo: "r", DeadlineMillis: 4}},
	}
	require.Equal(t, want, messages(recordsOf(plain, with), 2))
	require.Equal(t, logjson.Messages{Bodies: []string{"p1-1"}, Sizes: []int{4}}, messages(recordsOf(plain), 1), "none has any")

	damaged := wire.AppendBytes(recordsOf(with), []byte("junk"))
	got := messages(damaged, 2)
	require.Equal(t, []int{7, -1}, got.Sizes)
	require.Equal(t, []string{"p1-2 ..", ""}, got.Bodies)
	got = messages(append(damaged, 0), 2)
	require.Equal(t, logjson.Messages{Bodies: []string{"", ""}, Sizes: []int{-1, -1}}, got, "it is refused as a whole")
}

// A commit has its messages by their queue or topic.
func TestCommitEntry(t *testing.T) {
	data := command.AppendEntryHeader(nil, 1, command.Clock{WallMillis: 2, LeaseMillis: 1}, 1)
	data = command.Append(data, &command.Commit{
		OpHeader: command.OpHeader{Epoch: 1, Number: 7},
		Settles:  []api.SettleItem{{Incarnation: 1, Place: 2, Token: 3, Action: api.ActionNack, Reason: api.ReasonDownstream, DelayMs: 5, Error: "e"}},
		Publishes: []command.CommitPublish{
			{Queue: "a", Count: 1, Records: recordsOf(&record.Message{Body: []byte("1")})},
			{Queue: "b", Count: 2, Records: recordsOf(&record.Message{Body: []byte("2")}, &record.Message{Body: []byte("3")})},
		},
	})
	e, err := Of(&raft.Log{Index: 9, Term: 7, Type: raft.LogCommand, Data: data})
	require.NoError(t, err)
	c := e.Commands[0]
	require.Equal(t, "commit", c.Kind)
	require.Equal(t, []logjson.Item{{Incarnation: 1, Place: 2, Token: 3, Action: "nack", Reason: "downstream", DelayMillis: 5, Error: "e"}}, c.Items)
	require.Equal(t, []logjson.Publishing{
		{Queue: "a", Messages: logjson.Messages{Bodies: []string{"1"}, Sizes: []int{1}}},
		{Queue: "b", Messages: logjson.Messages{Bodies: []string{"2", "3"}, Sizes: []int{1, 1}}},
	}, c.Publishes)
}
