package messageform

import (
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
)

func TestAMessageIsReadAsItWasTyped(t *testing.T) {
	values := url.Values{"body": {"\r\n one\r\ntwo \r\n"}, "headers": {"a = 1\r\n\r\na=x=y\r\nb="}, "delay": {"7d"}, "priority": {"0"}, "group": {" g "}}
	in := form.NewInput(values)
	require.Equal(t, client.Message{Body: []byte("\n one\ntwo \n"), Header: client.Header{"a": {"1", "x=y"}, "b": {""}},
		Delay: 7 * 24 * time.Hour, Priority: client.Priority(0), GroupKey: "g"}, Read(in, client.Message{}))
	require.NoError(t, in.Err())
	values.Set(lineEnds, crlf)
	require.Equal(t, "\r\n one\r\ntwo \r\n", string(Read(in, client.Message{}).Body))
}

func TestAFormHasEveryAttributeThatItsMessageCanHave(t *testing.T) {
	for _, once := range []bool{false, true} {
		shown := map[string]bool{}
		for _, s := range Add(new(form.Form), &client.Message{}, Options{Subject: true, Once: once}).Sections {
			for _, x := range s.Fields {
				shown[x.Name] = true
			}
		}
		for _, a := range attribute.All {
			require.Equal(t, once || !a.Once, shown[a.Flag], a.Flag)
		}
	}
}

func TestEachWrongPartIsAMistake(t *testing.T) {
	in := form.NewInput(url.Values{"headers": {"a=1\r\nb"}, "delay": {"-1s"}, "ttl": {"7"}, "priority": {"32"}, subject: {"a..b"}})
	Read(in, client.Message{})
	require.Len(t, in.Err(), 5)
	require.ErrorContains(t, in.Err(), "line 2 is not name=value")
}

// An edit of one field keeps all else, also what no field can show.
func FuzzAnEditKeepsTheOtherParts(f *testing.F) {
	f.Add("body", "name", "value")
	f.Add("\xff\r\n", "a=b", " two\nlines=")
	f.Fuzz(func(t *testing.T, body, name, value string) {
		old := client.Message{Body: []byte(body), Header: client.Header{name: {value}}, GroupKey: value, CorrelationID: name, TTL: time.Hour}
		values := url.Values{}
		for _, s := range Add(new(form.Form), &old, Options{}).Editing().Sections {
			for _, x := range s.Fields {
				values[x.Name], values["was."+x.Name] = []string{x.Value}, []string{x.Was}
			}
		}
		values.Set("ttl", "")
		want := old
		want.TTL = 0
		if values.Has("headers") {
			values.Set("headers", values.Get("headers")+"\r\n")
		}
		require.Equal(t, want, Read(form.NewInput(values), old))
	})
}
