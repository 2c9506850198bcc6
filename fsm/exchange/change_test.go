package exchange

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

func itemsOf(s *Store) (all []byte) {
	for item := range s.Items() {
		all = append(all, item...)
	}
	return all
}

func read(items []byte) (*Store, error) {
	s := New()
	for c := wire.NewCursor(items); c.Left() > 0; {
		if err := s.ReadItem(&c, access.OpenRules()); err != nil {
			return nil, err
		}
	}
	return s, s.Check(access.OpenRules(), func(*api.Binding) bool { return true })
}

func TestClearingInPiecesEndsLikeClearingAtOnce(t *testing.T) {
	names := []string{"a", "b", "c", "d", "amq.topic"}
	rapid.Check(t, func(t *rapid.T) {
		s := New()
		for _, name := range names[:4] {
			s.Create(name, api.Exchange{AutoDelete: rapid.Bool().Draw(t, "auto-delete")})
		}
		name := rapid.SampledFrom(names)
		for range rapid.IntRange(0, 20).Draw(t, "bindings") {
			b := api.Binding{Source: name.Draw(t, "source"), Destination: name.Draw(t, "destination"),
				ToExchange: rapid.Bool().Draw(t, "to an exchange"), Key: name.Draw(t, "key")}
			if s.Find(b) == nil {
				s.Bind(b, Moment{})
			}
		}
		pinned, before := s.Copy(), itemsOf(s)
		end := End{rapid.SampledFrom(names[:4]).Draw(t, "deleted"), rapid.Bool().Draw(t, "an exchange")}
		s.Delete(end)
		atOnce := s.Copy()
		atOnce.Clear(1000)
		for s.Clearing() {
			for b := range s.All() {
				require.False(t, s.Active(b) && (sourceOf(&b.Binding) == end || destinationOf(&b.Binding) == end), "%+v", b)
			}
			require.Equal(t, 1, s.Clear(1))
			var err error
			s, err = read(itemsOf(s))
			require.NoError(t, err)
		}
		require.Equal(t, itemsOf(atOnce), itemsOf(s))
		require.Nil(t, s.anyBinding(end))
		require.Equal(t, before, itemsOf(pinned), "a copy never changes")
	})
}

func TestClearPassesEachSubscriptionOnce(t *testing.T) {
	const topics = 20
	s := New()
	for i := range topics {
		name := fmt.Sprint("t", i)
		s.Create(name, api.Exchange{})
		for _, key := range []string{"", snstopic.Key(name, "q"), "z"} {
			s.Bind(api.Binding{Source: name, Destination: "q", Key: key}, Moment{})
		}
	}
	s.DeleteSparing("q")
	steps := 0
	for ; s.Clearing() && steps <= 3*topics; steps += s.Clear(1) {
		var err error
		s, err = read(itemsOf(s))
		require.NoError(t, err)
		for b := range s.All() {
			require.Equal(t, IsSubscription(&b.Binding), s.Active(b) && s.Outlived(b), "%+v", b)
		}
	}
	_, left := s.Len()
	require.Equal(t, []int{3 * topics, topics}, []int{steps, left})

	s.Delete(End{Name: "q"}) // a temporary queue has had the name
	s.DeleteSparing("q")
	s.Clear(1000)
	_, left = s.Len()
	require.Zero(t, left, "a dangling subscription does not return")
}

func TestAKeyIsFoundWithoutAllocation(t *testing.T) {
	s := New()
	for i := range 1000 {
		s.Bind(api.Binding{Source: "amq.direct", Destination: fmt.Sprint("q", i), Key: fmt.Sprint("k", i/2)}, Moment{})
	}
	s.Bind(api.Binding{Source: "amq.fanout", Destination: "other", Key: "k99"}, Moment{})
	found := make([]string, 0, 2)
	find := func() {
		found = found[:0]
		for b := range s.WithKey("amq.direct", "k99") {
			found = append(found, b.Destination)
		}
	}
	allocations := testing.AllocsPerRun(10, find)
	require.Equal(t, []string{"q198", "q199"}, found)
	require.Len(t, slices.Collect(s.From("amq.direct")), 1000)
	require.Zero(t, allocations)
}

func TestVhostsThatComeAndGoLeaveABoundedNumberOfCounters(t *testing.T) {
	s := New()
	s.Create("x", api.Exchange{})
	s.Count(Traffic{"x", 1, 1})
	before := s.Copy()
	for i := range maxBuiltIn + 1 {
		s.Count(Traffic{fmt.Sprintf("vhost.v%d.%s", i, DefaultName), 1, 1})
	}
	require.Len(t, slices.Collect(s.BuiltInTraffic("")), 1)
	require.Equal(t, before.Traffic("x"), s.Traffic("x"))
}

func FuzzReadItem(f *testing.F) {
	s := New()
	s.Create("x", api.Exchange{Type: api.ExchangeHeaders, Alternate: "y", Labels: []api.Label{{Name: "n", Value: "v"}}})
	s.Bind(api.Binding{Source: "x", Destination: "q", Key: "k", Arguments: []byte("\x01at\x01")}, Moment{})
	s.Bind(api.Binding{Source: "amq.topic", Destination: "x", ToExchange: true}, Moment{Index: 300, Position: 2})
	s.Delete(End{Name: "q"})
	s.Count(Traffic{"x", 2, 1})
	s.Count(Traffic{DefaultName, 2, 1})
	f.Add(itemsOf(s))
	f.Fuzz(func(t *testing.T, items []byte) {
		s, err := read(items)
		if err != nil {
			return
		}
		s.Clear(2 * len(items))
		require.False(t, s.Clearing())
		_, err = read(itemsOf(s))
		require.NoError(t, err)
	})
}
