package exchange

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

// unweighted is a machine version in which each step of a walk counts as one word.
const unweighted = 3

// naiveMatch tries each length of each #.
func naiveMatch(pattern, key []string) bool {
	switch {
	case len(pattern) == 0:
		return len(key) == 0
	case pattern[0] == "#":
		return naiveMatch(pattern[1:], key) || (len(key) > 0 && naiveMatch(pattern, key[1:]))
	}
	return len(key) > 0 && (pattern[0] == "*" || pattern[0] == key[0]) && naiveMatch(pattern[1:], key[1:])
}

func split(text string) []string {
	if text == "" {
		return nil
	}
	return strings.Split(text, ".")
}

// topicStore binds a queue for each pattern to amq.topic, with the pattern as its name. The exchanges before
// and behind it in the index have bindings too.
func topicStore(patterns []string) *Store {
	s := New()
	for _, source := range []string{"amq.direct", "amq.topic", "vhost.a.amq.topic"} {
		for _, pattern := range patterns {
			if b := (api.Binding{Source: source, Destination: source + " " + pattern, Key: pattern}); s.Find(b) == nil {
				s.Bind(b, Moment{})
			}
		}
	}
	return s
}

func checkTopics(t *testing.T, w *Walker, s *Store, key string) (matches int) {
	var want []string
	for b := range s.From("amq.topic") {
		if naiveMatch(split(b.Key), split(key)) {
			want = append(want, b.Destination)
		}
	}
	got := w.Walk(unweighted, s, s.Get("amq.topic"), []string{key}, nil, api.MaxFilterWords).Queues
	require.ElementsMatch(t, want, got, "key %q", key)
	return len(want)
}

func TestTopicsMatchLikeTheNaiveRule(t *testing.T) {
	// Some words come between a shorter one and its dot in the index.
	words := []string{"a", "a", "b", "a-", "a#", "ab", "", "*", "*", "#", "#", "##", "*a"}
	r := rand.New(rand.NewPCG(1, 2))
	text := func() string {
		parts := make([]string, r.IntN(6))
		for i := range parts {
			parts[i] = words[r.IntN(len(words))]
		}
		return strings.Join(parts, ".")
	}
	var w Walker
	matches := 0
	for range 200 {
		patterns := make([]string, 1+r.IntN(40))
		for i := range patterns {
			patterns[i] = text()
		}
		s := topicStore(patterns)
		for range 30 {
			matches += checkTopics(t, &w, s, text())
		}
	}
	require.Greater(t, matches, 5000)
}

func FuzzTopics(f *testing.F) {
	f.Add("a.#.b *.* #  a..", "a..b")
	f.Fuzz(func(t *testing.T, patterns, key string) {
		if len(patterns) < 60 && len(key) < 16 { // the naive rule is exponential
			checkTopics(t, new(Walker), topicStore(strings.Split(patterns, " ")), key)
		}
	})
}

func TestManyHashesTakeQuadraticWorkAndStopAtTheLimit(t *testing.T) {
	s := topicStore([]string{strings.Repeat("#.a.", 63) + "b"})
	key := []string{strings.Repeat("a.", 127) + "c"}
	var w Walker
	all := w.Walk(unweighted, s, s.Get("amq.topic"), key, nil, api.MaxFilterWords)
	require.Empty(t, all.Queues)
	require.Less(t, all.Words, 3*127*128)
	require.InDelta(t, 1100, w.Walk(unweighted, s, s.Get("amq.topic"), key, nil, 1000).Words, 99)
}

// Celery delays a task by a chain of exchanges, one for each bit of the delay.
func TestTheDelaysOfCeleryFindTheirQueue(t *testing.T) {
	const bits = 28
	s := New()
	name := func(level int) string { return fmt.Sprint("delay", level) }
	for level := -1; level < bits; level++ {
		s.Create(name(level), api.Exchange{Type: api.ExchangeTopic})
	}
	s.Bind(api.Binding{Source: name(-1), Destination: "tasks", Key: "#.tasks"}, Moment{})
	for level := range bits {
		before := strings.Repeat("*.", bits-1-level)
		s.Bind(api.Binding{Source: name(level), Destination: name(level), Key: before + "1.#"}, Moment{})
		s.Bind(api.Binding{Source: name(level), Destination: name(level - 1), ToExchange: true, Key: before + "0.#"}, Moment{})
	}
	var w Walker
	for key, want := range map[string]string{strings.Repeat("0.", bits-3) + "1.0.1.tasks": "delay2", strings.Repeat("0.", bits) + "tasks": "tasks"} {
		reach := w.Walk(unweighted, s, s.Get(name(bits-1)), []string{key}, nil, api.MaxFilterWords)
		require.Equal(t, []string{want}, reach.Queues)
		require.Less(t, reach.Words, 3000)
	}
}

func TestHeadersMatchByTheirMode(t *testing.T) {
	fields := func(all ...any) (t table.Table) {
		for pair := range slices.Chunk(all, 2) {
			value, isValue := pair[1].(table.Value)
			if !isValue {
				value = table.Text(pair[1].(string))
			}
			t = table.Append(t, pair[0].(string), value)
		}
		return t
	}
	short, void := table.Value{Type: table.TypeInt16, Raw: []byte{0, 7}}, table.Value{Type: table.TypeVoid}
	properties := table.Properties{Headers: fields("n", short, "f", "pdf", "x-a", "1", "f", "zip")}
	rec, err := record.Append(nil, &record.Message{Envelope: &record.Envelope{Keys: []string{""}, Properties: properties.AppendTo(nil)}})
	require.NoError(t, err)
	for _, c := range []struct {
		arguments table.Table
		want      bool
	}{
		{nil, true},
		{fields("x-match", "all"), true},
		{fields("x-match", "any"), false},
		{fields("f", "pdf", "n", table.Int(7)), true},
		{fields("f", "pdf", "n", "7"), false},
		{fields("f", "zip"), false},
		{fields("f", void), true},
		{fields("g", void), false},
		{fields("x-match", "any", "f", "doc", "n", table.Int(7)), true},
		{fields("x-match", "any", "f", "doc", "x-a", "1"), false},
		{fields("x-match", "any-with-x", "f", "doc", "x-a", "1"), true},
		{fields("x-match", "all", "f", "pdf", "x-a", "2"), true},
		{fields("x-match", "all-with-x", "f", "pdf", "x-a", "2"), false},
		{fields("x-match", "all-with-x", "f", "pdf", "x-a", "1"), true},
	} {
		s := New()
		s.Bind(api.Binding{Source: "amq.match", Destination: "q", Key: "ignored", Arguments: c.arguments}, Moment{})
		reach := new(Walker).Walk(unweighted, s, s.Get("amq.match"), []string{""}, rec, api.MaxFilterWords)
		require.Equal(t, c.want, len(reach.Queues) == 1, "%v", c.arguments)
		require.True(t, reach.ByHeaders)
	}
}
