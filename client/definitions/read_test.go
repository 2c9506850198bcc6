package definitions

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/table"
)

func written(t require.TestingT, d *Document) string {
	var b bytes.Buffer
	require.NoError(t, Write(&b, d))
	return b.String()
}

func mustRead(t require.TestingT, text string) *Document {
	d, err := Read("f.yaml", []byte(text))
	require.NoError(t, err, text)
	return d
}

// example returns the file that the manual shows.
func example(t testing.TB) string {
	page, err := os.ReadFile("../../docs/reference/definitions-file.md")
	require.NoError(t, err)
	return regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(string(page))[1]
}

func TestTheExampleOfTheManualIsWrittenAsItIsRead(t *testing.T) {
	d := mustRead(t, example(t))
	assert.Equal(t, example(t), written(t, d))
	assert.Equal(t, client.QueueSettings{MaxBytes: 1 << 30, Lease: 30 * time.Second, Fair: true}, d.Queues[1].Settings)
	assert.Equal(t, 8, d.Queues[1].Line)
}

func TestTheManualHasEveryKey(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/definitions-file.md")
	require.NoError(t, err)
	for _, keys := range [][]string{keysOf(shardFields), keysOf(topicFields), keysOf(exchangeFields), keysOf(bindingFields), keysOf(scheduleFields)} {
		for _, key := range keys {
			assert.Contains(t, string(page), "`"+key)
		}
	}
	for _, a := range argumentTypes {
		assert.True(t, strings.HasPrefix(a.tag, "!!") || strings.Contains(string(page), "`"+a.tag+"`"), a.tag)
	}
}

func inUTF16(text string, order binary.AppendByteOrder) (data []byte) {
	for _, unit := range utf16.Encode([]rune(text)) {
		data = order.AppendUint16(data, unit)
	}
	return data
}

func TestFilesAsWindowsSavesThem(t *testing.T) {
	text := example(t) + "  - name: zoo\n    to: invoices\n    every: 5m\n    body: |\n      grüße\n      世界\n"
	crlf := strings.ReplaceAll(text, "\n", "\r\n")
	for name, data := range map[string][]byte{
		"CRLF": []byte(crlf), "mark": []byte("\ufeff" + text),
		"UTF-16LE": inUTF16("\ufeff"+crlf, binary.LittleEndian), "UTF-16BE": inUTF16("\ufeff"+text, binary.BigEndian),
	} {
		assert.Equal(t, text, written(t, mustRead(t, string(data))), name)
	}
}

func TestDefaultsAndOrderMakeNoDifference(t *testing.T) {
	d := mustRead(t, `
x-slow: &slow {lease: 600s, ttl: 168h}
subscriptions: [{name: s, topic: t, filter: ">", overflow: drop-oldest}]
queues:
  - {name: b, lease: 60s, failure-limit: 10, dispatch-rate: 100, dispatch-burst: 10, max-ready: off, fair: True, tenants: {x: 1}}
  - {<<: *slow, name: 007, ttl: 1d, max-bytes: 1024KiB}
`)
	assert.Equal(t, `queues:
  - name: "007"
    max-bytes: 1MiB
    lease: 10m
    ttl: 1d
  - name: b
    fair: true
    dispatch-rate: 100

subscriptions:
  - name: s
    topic: t
`, written(t, d))
}

func aliasBomb() string {
	text := "x-0: &a0 [x, x, x, x, x, x, x, x, x, x]\n"
	for i := 1; i < 12; i++ {
		text += fmt.Sprintf("x-%d: &a%d [%s]\n", i, i, strings.Repeat(fmt.Sprintf("*a%d,", i-1), 10))
	}
	return text
}

// numbered repeats a format with the numbers below n.
func numbered(format string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

var wrongFiles = []struct{ text, want string }{
	{"queus: []", `:1: unknown key "queus": did you mean queues?`},
	{"queues:\n- name: a\n  laese: 5s", `:3: queue a: unknown key "laese": did you mean lease?`},
	{"queues:\n- name: a\n  dedup_window_ms: 5", `:3: queue a: unknown key "dedup_window_ms": did you mean dedup-window?`},
	{"queues:\n- name: a\n  dead_letter_target: b", `:3: queue a: unknown key "dead_letter_target": did you mean dead-letter-to?`},
	{"queues:\n- name: a\n  paused: true", `:3: queue a: unknown key "paused": a pause is no definition`},
	{"topics:\n- name: a\n  lease: 5s", `:3: topic a: unknown key "lease": a queue has it, but a topic does not`},
	{"queues:\n- name: a\n  ttl: 1s\n  ttl: 2s", `:4: queue a: the key "ttl" is given twice, first in line 3`},
	{"queues: []\nqueues: []", `:2: the key "queues" is given twice`},
	{"queues:\n- name: a\n- name: a", `:3: queue a: it is defined twice, also in line 2`},
	{"topics: [{name: a}]\nqueues: [{name: a}]", `:2: queue a: the topic in line 1 has the same name`},
	{"queues:\n  a: {}", ":2: queues: want a list"},
	{"queues: [a]", ":1: queue: want `- name: ...`"},
	{"- a", ":1: want lists"},
	{"queues:\n- ttl: 5s", ":2: queue: name is missing"},
	{"subscriptions:\n- name: a", ":2: subscription a: topic is missing"},
	{"queues:\n- name: a b", `:2: queue "a b": name: a name is made of`},
	{"queues:\n- name: a.dlq", `:2: queue a.dlq: name: names that end in .dlq`},
	{"queues:\n- name: \"\\e[2J\"", `:2: queue "\x1b[2J": name:`},
	{"queues:\n- name: a\n  lease: 30", `:3: queue a: lease: "30" is not a duration`},
	{"queues:\n- name: a\n  lease: 2d", `:3: queue a: lease: `},
	{"queues:\n- name: a\n  lease: 1.0005s", `:3: queue a: lease: want whole milliseconds`},
	{"queues:\n- name: a\n  lease: [1s]", `:3: queue a: lease: want one value`},
	{"queues:\n- name: a\n  lease:", `:3: queue a: lease: the value is missing`},
	{"queues:\n- name: a\n  fair: yes\n  tenants: {x: 2}", `:3: queue a: fair: "yes" is neither true nor false`},
	{"queues:\n- name: a\n  tenants: {x: 2}", `:3: queue a: tenants: it needs fair`},
	{"queues:\n- name: a\n  fair: true\n  tenants: {x: 1001}", `:4: queue a: tenants: the weight of x is not within`},
	{"queues:\n- name: a\n  dedup-window: 1m", `:3: queue a: dedup-window: it needs dedup-capacity`},
	{"queues:\n- name: a\n  unique: false\n  unique-replace: true", `:4: queue a: unique-replace: it needs unique`},
	{"queues:\n- name: a\n  dead-letter-key: k", `:3: queue a: dead-letter-key: it needs dead-letter-exchange`},
	{"queues:\n- name: a\n  dead-letter-to: a", `:3: queue a: dead-letter-to: a queue cannot be its own`},
	{"queues:\n- name: !env A", `:2: queue A: name: the tag "!env" is unknown`},
	{"subscriptions:\n- {name: a, topic: t,\n   overflow: reject}", ":3: subscription a: overflow: a subscription that refuses"},
	{"subscriptions:\n- {name: a, topic: t, filter: a.#}", `:2: subscription a: filter: word "#"`},
	{"exchanges:\n- {name: a, type: fan}", `:2: exchange a: type: the exchange type "fan" is unknown`},
	{"bindings:\n- {source: a, destination: b, arguments: {x: !int8 300}}", `:2: binding: arguments: "300" is no decimal number within -128 and 127`},
	{"bindings:\n- {source: a, destination: b, arguments: {zip: 01234}}", `:2: binding: arguments: "01234" is no decimal number`},
	{"bindings:\n- {source: a, destination: b, arguments: {a: 1, b: 2}}\n- {source: a, destination: b, arguments: {b: 2, a: 1}}", `:3: binding a to b with {a: 1, b: 2}: it is defined twice`},
	{"schedules:\n- name: n\n  to: q\n  at: 0 25 * * *", `:4: schedule n to q: at: `},
	{"schedules:\n- name: n\n  to: q\n  at: 0 3 * * *\n  zone: Mars/Base", `:5: schedule n to q: zone: `},
	{"schedules:\n- name: n\n  to: q\n  every: 5", `:4: schedule n: every: "5" is not a duration`},
	{"schedules:\n- name: n\n  to: q", `:2: schedule n to q: at: a schedule has either`},
	{"schedules:\n- name: n\n  to: q\n  at: */5 * * * *", `:4: invalid YAML: a text that begins with * or > needs quotes`},
	{"schedules:\n- name: n\n  to: q\n  at: @daily", ":4: invalid YAML: indent with spaces, not tabs; a text that begins with @ % or ` needs quotes"},
	{"schedules:\n- {name: n, to: q, every: 1m,\n   body: " + strings.Repeat("x", 70000) + "}", `:3: schedule n to q: body: with its headers it has more than 65536 bytes`},
	{"shards:\n- {name: a, replicas: 2}", `:2: shard a: replicas: want 1, 3 or 5`},
	{"shards:\n- {name: a, names: [x]}\n- {name: b, names: [x]}", `:3: shard b: names: x is also assigned to shard a in line 2`},
	{"shards:\n- {name: a, count: 60}\n- {name: b, count: 60}\n- {name: c, count: 60}", `:4: shard c: a cluster has at most 64 shards`},
	{"shards:\n- name: a\n  names: [" + numbered("n%d, ", 4097) + "]", `:3: shard a: names: a cluster has at most 4096`},
	{"prefix: a.\nqueues: [{name: b}]", `:2: queue b: name: it does not begin with the prefix "a."`},
	{"prefix: ''\nqueues: []", `:1: prefix: it is empty`},
	{"queues:\n- name: a\n<<<<<<< HEAD\n  ttl: 1h\n=======\n>>>>>>> other\n", ":3: invalid YAML: want `key: value`, not other text or the marks of a merge conflict"},
	{"queues: []\n---\ntopics: []", ":2: `---` begins a second YAML document"},
	{"queues:\n- name: a\n\tttl: 1s", `:3: invalid YAML: found a tab character that violates indentation`},
	{"queues:\n\t- name: a", `:2: invalid YAML: indent with spaces, not tabs`},
	{"queues:\n- name: a\n  <<: *base", `:3: invalid YAML: unknown anchor 'base'`},
	{"queues:\n- name: a\x1b", `:2: invalid YAML: control characters are not allowed`},
	{"queues:\n- name: gr\xfc\xdfe", `:2: the line is not UTF-8`},
	{string(inUTF16("queues: []", binary.LittleEndian)), `: the file is binary, UTF-32, or UTF-16 without a byte-order mark`},
	{"\xff\xfeq", ":1: want lists"},
	{"queues:\n- name: \"a\n  ttl: 1s\n", `:2: invalid YAML: found unexpected end of stream`},
	{aliasBomb(), `:6: the aliases repeat too much`},
	{"x-a: &a [*a]", `:1: the values are nested more than 64 deep`},
}

func TestAMistakeIsNamedOnceWithItsLine(t *testing.T) {
	for _, c := range wrongFiles {
		_, err := Read("f.yaml", []byte(c.text))
		if assert.ErrorIs(t, err, client.ErrInvalid, c.want) {
			assert.True(t, strings.HasPrefix(err.Error(), "f.yaml"+c.want), "want %s\ngot %v", c.want, err)
			assert.NotContains(t, err.Error(), "\n")
		}
	}
}

// The parser itself names the line in which the enclosing list begins, which may be thousands above.
func TestAWrongIndentationIsNamedByItsLine(t *testing.T) {
	lines := slices.Collect(strings.Lines(example(t)))
	for i, line := range lines {
		if !strings.HasPrefix(line, "  ") || strings.HasSuffix(lines[i-1], ":\n") { // a first line sets the depth
			continue
		}
		text := strings.Join(slices.Concat(lines[:i], []string{line[1:]}, lines[i+1:]), "")
		for _, end := range []string{"\n", "\r\n", "\r"} {
			_, err := Read("f", []byte(strings.ReplaceAll(text, "\n", end)))
			assert.ErrorContains(t, err, fmt.Sprintf("f:%d: invalid YAML: the line does not fit", i+1), line)
		}
	}
}

func TestAllMistakesAreListedInOrderUpToABound(t *testing.T) {
	_, err := Read("f", []byte("queues:\n- name: a b\n- name: c\n  ttl: x\ntopics:\n- nme: t\n"))
	assert.Regexp(t, "^f:2: .*\nf:4: .*\nf:6: .*did you mean name.*\nf:6: .*$", err.Error())
	_, err = Read("f", []byte("queues:\n"+strings.Repeat("- name: a b\n  ttl: x\n", 200)))
	var e *Error
	require.ErrorAs(t, err, &e)
	assert.Len(t, e.Mistakes, maxMistakes)
	assert.Equal(t, 200+200+199-maxMistakes, e.More)
	_, err = Read("f", make([]byte, MaxBytes+1))
	assert.ErrorContains(t, err, "larger than 32MiB")
}

// Aliases repeat a mistake a million times in a small file, and to explain each would take minutes.
func TestTheSearchForMistakesEnds(t *testing.T) {
	const last = "{name: last one}"
	for _, text := range []string{
		"x-a: &a {name: a, laese: 1s}\nqueues: [" + strings.Repeat("*a, ", maxFound) + last + "]",
		"x-a: &a {name: a}\nqueues: [" + strings.Repeat("*a, ", maxFound+1) + last + "]",
	} {
		_, err := Read("f", []byte(text))
		require.ErrorIs(t, err, client.ErrInvalid)
		assert.NotContains(t, err.Error(), "last one")
	}
	_, err := Read("f", []byte("queues: [{"+numbered("k%d: 1, ", 2*maxFound)+"}]"))
	assert.ErrorContains(t, err, fmt.Sprintf("and %d more", maxFound-maxMistakes))
}

func TestPruneNeedsAFileThatSaysSomething(t *testing.T) {
	for _, text := range []string{"", "# nothing\n", "---\n", "{}", "queues:\n", "prefix: a."} {
		_, err := Apply(t.Context(), nil, mustRead(t, text), Options{Prune: true})
		assert.ErrorContains(t, err, "the file is empty", text)
	}
	assert.False(t, mustRead(t, written(t, &Document{})).Blank())
}

// anyText draws texts that YAML makes hard, and bytes that are no text.
var anyText = rapid.OneOf(rapid.StringN(0, 20, 80), rapid.Map(rapid.SliceOfN(rapid.Byte(), 0, 9), func(b []byte) string { return string(b) }),
	rapid.Map(rapid.SliceOfN(rapid.SampledFrom([]string{"\n", "\n", " ", "\t", "\r", "a", "#", ": ", "- ", "'", `"`, "null", "~", "<<", "1", ".5", "true",
		"---", "...", "2027-01-31", "*", "|", "\u2028", "\ufeff", "\u00a0", "😀", ",", "?"}), 0, 5), func(parts []string) string { return strings.Join(parts, "") }))

func anyValue(t *rapid.T, depth int) table.Value {
	const sizes = "V0t1b1B1s2u2I4i4f4D5l8L8d8T8"
	switch i := rapid.IntRange(0, len(sizes)/2+3).Draw(t, "type"); {
	case i < len(sizes)/2:
		n := int(sizes[2*i+1] - '0')
		return table.Value{Type: sizes[2*i], Raw: rapid.SliceOfN(rapid.Byte(), n, n).Draw(t, "raw")}
	case i == len(sizes)/2 && depth < 3:
		return table.Array(anyValue(t, depth+1), anyValue(t, depth+1))
	case i == len(sizes)/2+1 && depth < 3:
		return table.Nested(anyTable(t, depth+1))
	}
	return table.Value{Type: rapid.SampledFrom([]byte("Sx")).Draw(t, "text"), Raw: []byte(anyText.Draw(t, "value"))}
}

func anyTable(t *rapid.T, depth int) (all table.Table) {
	for range rapid.IntRange(0, 3).Draw(t, "entries") {
		all = table.Append(all, anyText.Draw(t, "name"), anyValue(t, depth))
	}
	return all
}

func TestTextsAndArgumentsSurviveExactly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := client.Binding{Source: "x", Destination: "q", Key: anyText.Draw(t, "key"), Arguments: anyTable(t, 0).Sorted()}
		m := client.Message{Body: []byte(anyText.Draw(t, "body")), Header: client.Header{"h": {strings.ToValidUTF8(anyText.Draw(t, "header"), ""), "b"}}}
		tenants := map[string]int{anyText.Draw(t, "tenant"): 2}
		d := mustRead(t, written(t, &Document{Bindings: []Binding{{Binding: b}},
			Queues:    []Queue{{Name: "q", Settings: client.QueueSettings{Fair: true}, Tenants: tenants}},
			Schedules: []Schedule{{Schedule: client.Schedule{Name: "s", Target: "q", Every: time.Hour, Message: m}}}}))
		require.Equal(t, b, d.Bindings[0].Binding)
		require.Equal(t, tenants, d.Queues[0].Tenants)
		require.Equal(t, string(m.Body), string(d.Schedules[0].Message.Body))
		require.Equal(t, m.Header, d.Schedules[0].Message.Header)
	})
}

func TestArgumentsAreWrittenForPeople(t *testing.T) {
	const text = `bindings:
  - source: x
    destination: q
    arguments:
      at: !time 2027-01-31T08:00:00Z
      list: [1, "1", 1.0, true, null]
      price: !decimal 19.90
      size: !int32 7
      x-match: any
`
	d := mustRead(t, text)
	assert.Equal(t, text, written(t, d))
	size, _ := d.Bindings[0].Arguments.Get("size")
	assert.Equal(t, table.Value{Type: table.TypeInt32, Raw: []byte{0, 0, 0, 7}}, size)
}

// Whatever Read accepts is written as a file that is read as the same.
func FuzzRead(f *testing.F) {
	f.Add([]byte(example(f)))
	for _, c := range wrongFiles {
		f.Add([]byte(c.text[:min(len(c.text), 300)]))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		d, err := Read("f", data)
		if err != nil {
			require.ErrorIs(t, err, client.ErrInvalid)
			return
		}
		text := written(t, d)
		require.Equal(t, text, written(t, mustRead(t, text)))
	})
}
