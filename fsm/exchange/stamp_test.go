package exchange

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/api"
)

func TestAStampChangesOnlyWithTheBindingsOfItsExchangeAndTheirQueues(t *testing.T) {
	s := New()
	s.Create("a", api.Exchange{})
	s.Create("b", api.Exchange{})
	seen := map[Stamp]bool{s.Stamp("a"): true}
	changes := func(change func()) bool {
		change()
		known := seen[s.Stamp("a")]
		seen[s.Stamp("a")] = true
		return !known
	}
	own := api.Binding{Source: "a", Destination: "q"}
	require.True(t, changes(func() { s.Bind(own, Moment{}) }))
	require.True(t, changes(func() { s.TouchQueue("q") }))
	require.False(t, changes(func() {
		for i := range touchedMax {
			s.Bind(api.Binding{Source: "b", Destination: "other", Key: strconv.Itoa(i)}, Moment{})
		}
		s.TouchQueue("other")
		s.TouchQueue("unbound")
	}))
	require.True(t, changes(func() { s.Unbind(s.Find(own)) }))
	require.True(t, changes(func() {
		s.Delete(End{"a", true})
		s.Create("a", api.Exchange{})
	}))

	s.Create("z", api.Exchange{})
	s.Bind(api.Binding{Source: "z", Destination: "other"}, Moment{})
	before := s.Stamp("z")
	s.TouchQueue("other")
	require.NotEqual(t, before, s.Stamp("z"), "its binding is behind those that are visited")
	require.NotEqual(t, New().Stamp("a"), New().Stamp("a"))
}
