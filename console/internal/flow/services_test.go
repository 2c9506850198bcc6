package flow

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// sharedExchange returns a scene with the topic exchange "events".
func sharedExchange() *Scene {
	return &Scene{Wiring: Wiring{Exchanges: []client.ExchangeInfo{{Name: "events", Exchange: client.Exchange{Type: client.ExchangeTopic}}}}}
}

func (s *Scene) publishes(service, exchange, queue string, keys ...string) {
	s.Uses = append(s.Uses, client.Use{Queue: queue, Service: client.Service{Name: service}, Publishes: true, Exchange: exchange, Keys: keys,
		First: time.Unix(int64(1+len(s.Uses)), 0)})
}

func (s *Scene) consumes(who client.Service, queue string) {
	s.Consumers = append(s.Consumers, client.ConsumerInfo{Queue: queue, Service: who, Node: "n1", Connection: fmt.Sprint(len(s.Consumers))})
}

func named(name string) client.Service { return client.Service{Name: name} }

func (p Picture) requireChain(t *testing.T, ids ...string) {
	t.Helper()
	var left []int
	for _, id := range ids {
		require.Contains(t, p.places(), id)
		left = append(left, p.places()[id].Min.X)
	}
	require.IsIncreasing(t, left, "%v", ids)
}

func (p Picture) arrows(has func(Arrow) bool) (n int) {
	for _, g := range p.Groups {
		n += len(slices.DeleteFunc(slices.Clone(g.Arrows), func(a Arrow) bool { return !has(a) }))
	}
	return n
}

func leadsBack(a Arrow) bool { return a.Class == back }

func TestASharedExchangeIsALabelOfTheChain(t *testing.T) {
	s, from := sharedExchange(), "z-order"
	for _, step := range []string{"payment", "inventory", "delivery"} {
		s.addQueue(step, "events")
		s.publishes(from, "events", step, from+".done")
		s.consumes(named(step), step)
		from = step
	}
	p := s.draw(Scope{})
	p.requireChain(t, "service-z-order", "queue-payment", "service-payment", "queue-inventory", "service-inventory", "queue-delivery", "service-delivery")
	require.NotContains(t, p.places(), "exchange-events")
	require.Subset(t, p.texts(), []string{"events", "z-order.done", "payment.done"})
	require.Zero(t, p.arrows(leadsBack))

	s.addQueue("refunds", "events")
	p = s.draw(Scope{})
	p.requireChain(t, "exchange-events", "queue-refunds")
	require.Equal(t, 7, p.arrows(func(Arrow) bool { return true }), "only the idle queue has its binding")
}

func TestABindingStaysForDeadLetters(t *testing.T) {
	s := sharedExchange()
	for _, name := range []string{"work", "other"} {
		s.addQueue(name, "events")
		s.publishes("web", "events", name, name)
	}
	s.addQueue("wait").Rules.DeadLetterRoute = api.DeadLetterRoute{Set: true, Exchange: "events", HasKey: true, Key: "work"}
	p := s.draw(Scope{})
	p.requireChain(t, "queue-wait", "exchange-events", "queue-work")
	require.Equal(t, 4, p.arrows(func(Arrow) bool { return true }))
}

func TestManyKeysAndManyFeedersShowTheKeysOfTheBinding(t *testing.T) {
	s := sharedExchange()
	s.addQueue("audit", "events")
	s.addQueue("orders", "events")
	s.publishes("web", "events", "orders")
	s.Uses[0].MoreKeys = true
	for i := range feedersMax + 1 {
		s.publishes(fmt.Sprint("s", i), "events", "audit", fmt.Sprint("key-", i))
	}
	texts := strings.Join(s.draw(Scope{}).texts(), " ")
	require.NotContains(t, texts, "key-")
	require.Equal(t, 1, strings.Count(texts, "events audit"))
	require.Contains(t, texts, "events orders")
}

func TestLoopsLeadBack(t *testing.T) {
	t.Run("a worker starts further tasks", func(t *testing.T) {
		s := &Scene{}
		s.addQueue("tasks")
		s.publishes("worker", "", "tasks")
		s.publishes("web", "", "tasks")
		s.consumes(named("worker"), "tasks")
		p := s.draw(Scope{})
		p.requireChain(t, "service-web", "queue-tasks", "service-worker")
		require.Equal(t, 1, p.arrows(leadsBack))
	})
	for _, temporary := range []bool{false, true} {
		t.Run(fmt.Sprint("a call with a temporary reply queue: ", temporary), func(t *testing.T) {
			s := &Scene{}
			s.addQueue("requests")
			s.addQueue("answers").Rules.Owned = temporary
			s.publishes("web", "", "requests")
			s.publishes("pricing", "", "answers")
			s.consumes(named("pricing"), "requests")
			s.consumes(named("web"), "answers")
			p := s.draw(Scope{})
			require.Equal(t, 1, p.arrows(leadsBack))
			p.requireChain(t, "service-web", "queue-requests", "service-pricing")
		})
	}
}

func TestReplicasFoldIntoOneBox(t *testing.T) {
	s := &Scene{}
	for _, name := range []string{"a", "b", "c"} {
		s.addQueue(name)
	}
	for i := range 200 {
		s.consumes(named("payment"), "a")
		s.consumes(client.Service{User: "shop", Host: fmt.Sprint("10.0.0.", i)}, "b")
		s.consumes(named(fmt.Sprint("worker-", i)), "c")
	}
	s.publishes("web", "", "a")
	s.publishes("mobile", "", "a")
	s.Now, s.Uses[1].Last = time.Unix(103, 0), time.Unix(100, 0)
	s.Publishing = map[client.Service]int{named("web"): 3}
	p := s.draw(Scope{})
	require.Len(t, p.places(), 8)
	require.True(t, p.Unnamed)
	for _, box := range []string{"payment 200 replicas", "shop at 200 hosts 200 replicas", "worker-0 and others 200 replicas", "web 3 replicas", "mobile 3s ago"} {
		require.Contains(t, strings.Join(p.texts(), " "), box)
	}
}

func TestAStoppedServiceKeepsItsPlace(t *testing.T) {
	s := &Scene{}
	s.addQueue("orders")
	s.Uses = []client.Use{{Queue: "orders", Service: named("payment")}}
	s.consumes(named("payment"), "orders")
	idle := func(a Arrow) bool { return a.Idle }
	before := s.draw(Scope{})
	require.Zero(t, before.arrows(idle))
	s.Consumers = nil
	after := s.draw(Scope{})
	require.Equal(t, before.places(), after.places())
	require.Equal(t, 1, after.arrows(idle))
}

func TestCeleryIsAChainOfItsTasks(t *testing.T) {
	s, from := &Scene{}, "web"
	for _, step := range []string{"charge", "ship"} {
		s.addQueue(step, step)
		s.addQueue("celeryev."+step, "celeryev").Rules.Owned = true
		s.publishes(from, "", step)
		s.consumes(named(step), step)
		s.consumes(named(step), "celeryev."+step)
		s.publishes("ship", "celeryev", "celeryev."+step)
		from = step
	}
	p := s.draw(Scope{})
	p.requireChain(t, "service-web", "queue-charge", "service-charge", "queue-ship", "service-ship")
	require.Len(t, p.Groups[0].Boxes, 5)
	require.Zero(t, p.arrows(leadsBack))
}
