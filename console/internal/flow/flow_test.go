package flow

import (
	"fmt"
	"image"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/finding"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
)

// addQueue adds a queue with its dead-letter queue, and binds it.
func (s *Scene) addQueue(name string, sources ...string) *client.QueueInfo {
	q := &client.QueueInfo{Name: name, DeadLetter: name + api.DeadLetterSuffix}
	s.Queues = append(s.Queues, status.Queue{QueueInfo: q}, status.Queue{QueueInfo: &client.QueueInfo{Name: q.DeadLetter}})
	for _, from := range sources {
		s.bind(client.Binding{Source: from, Destination: name, Key: name})
	}
	return q
}

func (s *Scene) bind(b client.Binding) {
	s.Bindings = append(s.Bindings, client.BindingInfo{Binding: b})
}

func (s *Scene) draw(scope Scope) Picture {
	slices.SortFunc(s.Queues, func(a, b status.Queue) int { return strings.Compare(a.Name, b.Name) })
	return Draw(s, scope)
}

func (g Group) place(r Rect) image.Rectangle {
	return image.Rect(r.X, r.Y, r.right(), r.bottom()).Add(image.Pt(g.X, g.Y))
}

func (p Picture) places() map[string]image.Rectangle {
	all := map[string]image.Rectangle{}
	for _, g := range p.Groups {
		for _, b := range g.Boxes {
			all[b.ID] = g.place(b.Rect)
		}
	}
	return all
}

func randomScene(seed uint64) *Scene {
	r, s := rand.New(rand.NewPCG(seed, 0)), &Scene{Complete: true}
	queues, exchanges := 1+r.IntN(60), 1+r.IntN(12)
	x := func() string { return fmt.Sprint("x", r.IntN(exchanges)) }
	word := func() string {
		return strings.Repeat([]string{"a", "注文", "👩‍👧", "\n"}[r.IntN(4)], r.IntN(40))
	}
	var names []string
	for i := range queues {
		names = append(names, fmt.Sprint("q", i, word()))
	}
	q := func() string { return vhost.Default.Map(names[r.IntN(queues)]) }
	for _, name := range names {
		info := s.addQueue(vhost.Default.Map(name))
		info.AMQPName, info.Rules.Owned = name, r.IntN(6) == 0
		switch r.IntN(8) {
		case 0, 1:
			info.Rules.DeadLetterRoute = api.DeadLetterRoute{Set: true, Exchange: x(), HasKey: true, Key: word()}
		case 2:
			info.DeadLetterTarget = q()
		case 3:
			info.Topic, info.Filter = "events", word()
		case 4:
			s.Schedules = append(s.Schedules, client.ScheduleInfo{Schedule: client.Schedule{Name: "nightly", Target: info.Name, Paused: true}})
		}
	}
	for range r.IntN(2 * queues) {
		s.bind(client.Binding{Source: x(), Destination: q(), Key: word()})
	}
	for range r.IntN(exchanges) {
		s.bind(client.Binding{Source: x(), Destination: x(), ToExchange: true, Key: word()})
	}
	for range r.IntN(2 * queues) {
		u := client.Use{Queue: q(), Service: client.Service{Name: fmt.Sprint("s", r.IntN(1+queues/2))}, Publishes: r.IntN(2) == 0}
		if r.IntN(8) == 0 {
			u.Service.Name += word()
		}
		if u.Publishes && r.IntN(2) == 0 {
			u.Exchange, u.Keys = x(), []string{word()}
		}
		s.Uses = append(s.Uses, u)
	}
	s.addQueue("vhost.shop.orders")
	return s
}

// work gives all queues messages, dead letters and consumers.
func (s *Scene) work() {
	for i, q := range s.Queues {
		q.Ready, q.Consumers, s.Queues[i].In, s.Queues[i].Rated = 9_999_999, 12, 123_456, true
		s.Consumers = append(s.Consumers, client.ConsumerInfo{Queue: q.Name, Name: "worker", Node: "n1", Connection: fmt.Sprint(len(s.Consumers))})
	}
}

// segments returns a rectangle around each part of a path. A curve stays within its control points.
func segments(path string) (all []Rect) {
	var x, y, control, nextX, nextY int
	for part := range strings.SplitSeq(strings.NewReplacer(" H", "|H", " C", "|C").Replace(path), "|") {
		control = x
		switch part[0] {
		case 'M':
			fmt.Sscan(part[1:], &x, &y)
			nextY = y
			continue
		case 'H':
			fmt.Sscan(part[1:], &nextX)
		case 'C':
			fmt.Sscan(part[1:], &control, &nextY, &control, &nextY, &nextX)
		}
		left, top := min(x, control, nextX), min(y, nextY)
		all = append(all, Rect{left, top, max(x, control, nextX) - left, max(y, nextY) - top + 1})
		x, y = nextX, nextY
	}
	return all
}

func TestNoBoxLabelOrArrowCoversABoxOrLabel(t *testing.T) {
	for seed := range uint64(100) {
		s := randomScene(seed)
		s.work()
		p := s.draw(Scope{})
		var taken []image.Rectangle
		free := func(r image.Rectangle, what any) image.Rectangle {
			if i := slices.IndexFunc(taken, r.Overlaps); i >= 0 {
				t.Fatalf("seed %d: %v of %v overlaps %v", seed, r, what, taken[i])
			}
			require.True(t, r.In(image.Rect(0, 0, p.Width, p.Height)), "seed %d: %v is outside", seed, what)
			return r
		}
		for _, h := range p.Headings {
			taken = append(taken, free(Group{}.place(h.Rect), h))
		}
		for _, g := range p.Groups {
			for _, b := range g.Boxes {
				r, floor := g.place(b.Rect), b.Y
				if b.Badge != nil {
					r, floor = r.Union(g.place(b.Badge.Rect)), b.Badge.bottom()
				}
				taken = append(taken, free(r, b))
				for _, x := range b.Texts {
					require.True(t, x.Y >= floor && g.place(x.Rect).In(r) && widthOf(x.Text, cellOf(x.Class)) <= x.W, "seed %d: %v in %v", seed, x, b)
					floor = x.bottom()
				}
			}
			for _, a := range g.Arrows {
				for _, x := range a.Texts {
					taken = append(taken, free(g.place(x.Rect), x))
				}
			}
		}
		for _, g := range p.Groups {
			for _, a := range g.Arrows {
				for _, r := range segments(a.Path) {
					free(g.place(r), a)
				}
			}
		}
	}
}

func TestFiguresAndReplicasMoveNoBox(t *testing.T) {
	for seed := range uint64(30) {
		s := randomScene(seed)
		for _, q := range s.Queues {
			s.Uses = append(s.Uses, client.Use{Queue: q.Name, Service: client.Service{Name: "worker"}})
		}
		idle := s.draw(Scope{})
		s.work()
		s.work()
		slices.Reverse(s.Consumers)
		busy := s.draw(Scope{})
		require.Subset(t, busy.places(), idle.places(), "seed %d", seed)
		require.Equal(t, idle.Width, busy.Width, "seed %d", seed)
	}
}

func TestTemporaryQueuesAreFoldedAndMoveNoBoxOfTheirGroup(t *testing.T) {
	s := &Scene{}
	s.addQueue("mails", "events")
	s.addQueue("orders", "events")
	before := s.draw(Scope{}).places()
	for i := range 60 {
		s.addQueue(fmt.Sprint("amq.gen-with-a-long-key-", i), "events")
		s.addQueue(fmt.Sprint("answers-", i)).Rules.Owned = true
		after := s.draw(Scope{}).places()
		require.Len(t, after, 5)
		require.Subset(t, after, before)
		before = after
	}
	require.Contains(t, fmt.Sprint(s.draw(Scope{})), "60 temporary")
	require.Contains(t, s.draw(Scope{Queue: "answers-7"}).places(), "queue-answers-7")
}

func TestARetryLoopLeadsBackFromTheQueueThatWaits(t *testing.T) {
	s := &Scene{}
	s.addQueue("work", "jobs").Rules.DeadLetterRoute = api.DeadLetterRoute{Set: true, Exchange: "again"}
	wait := s.addQueue("wait", "again")
	wait.Rules.DeadLetterRoute, wait.Settings = api.DeadLetterRoute{Set: true, Exchange: "jobs"}, client.QueueSettings{TTL: 5 * time.Second, ExpiredDead: true}
	at := s.draw(Scope{}).places()
	require.IsIncreasing(t, []int{at["exchange-jobs"].Min.X, at["queue-work"].Min.X, at["exchange-again"].Min.X, at["queue-wait"].Min.X})
}

func TestALargeSceneIsNarrowed(t *testing.T) {
	s := &Scene{}
	s.addQueue("vhost.a.orders")
	for i := range 1000 {
		s.addQueue(fmt.Sprint("vhost.b.q", i), "vhost.b.events", fmt.Sprint("vhost.b.x", i%20)).DeadLetterTarget = "vhost.b.q1"
	}
	for asked, want := range map[Scope]Scope{
		{}: {"a", ""}, {"b", ""}: {"b", "q0"}, {"b", "q1"}: {"b", "q1"}, {"", "q999"}: {"b", "q999"}, {"", "vhost.b.q5.dlq"}: {"b", "q5"},
	} {
		p := s.draw(asked)
		require.Equal(t, want, p.Scope)
		require.NotEmpty(t, p.Groups)
		require.LessOrEqual(t, len(p.places()), nodesMax)
	}
	require.Contains(t, fmt.Sprint(s.draw(Scope{"b", "q1"})), "arrows not shown")
	require.Empty(t, s.draw(Scope{Queue: "nothing"}).Groups)
	require.Empty(t, s.draw(Scope{Vhost: "nothing"}).Groups)
}

func TestALargeSceneOpensOnItsTraffic(t *testing.T) {
	s := &Scene{}
	s.addQueue("vhost.a.idle").Published = 1e6
	for i := range 300 {
		s.addQueue(fmt.Sprint("vhost.b.q", i)).Published = uint64(i)
	}
	require.Equal(t, Scope{"b", "q256"}, s.draw(Scope{Vhost: "b"}).Scope)
	s.publishes("shop", "", "vhost.b.q70")
	for _, rate := range []float32{0, 6} {
		status.Find(s.Queues, "vhost.b.q71").In = rate
		require.Equal(t, Scope{"b", "q70"}, s.draw(Scope{}).Scope, "beside a rate of %v", rate)
	}
}

func TestArrowsAreBounded(t *testing.T) {
	s := &Scene{}
	for i := range nodesMax * nodesMax {
		s.bind(client.Binding{Source: fmt.Sprint(i / nodesMax), Destination: fmt.Sprint(i % nodesMax), ToExchange: true})
	}
	require.Equal(t, nodesMax*nodesMax-edgesMax, s.draw(Scope{}).Excess)
}

func (p Picture) texts() (all []string) {
	add := func(texts ...Text) {
		for _, x := range texts {
			all = append(all, x.Text)
		}
	}
	for _, g := range p.Groups {
		for _, b := range g.Boxes {
			add(b.Texts...)
			if b.Badge != nil {
				add(*b.Badge)
			}
		}
		for _, a := range g.Arrows {
			add(a.Texts...)
		}
	}
	return all
}

func TestOnlyVeryLongNamesAreCutAndEverywhereAlike(t *testing.T) {
	for length := 1; length < 2*charactersMax; length++ {
		s, name := &Scene{}, strings.Repeat("n", length)
		s.addQueue(name, "x").Rules.DeadLetterRoute = api.DeadLetterRoute{Set: true, Exchange: name, HasKey: true, Key: name}
		s.work()
		texts, want := s.draw(Scope{}).texts(), short(name)
		require.Equal(t, length <= charactersMax, want == name)
		require.Subset(t, texts, []string{"key " + want, "9M messages", "in 123k/s", "out 0/s"})
		require.Len(t, slices.DeleteFunc(texts, func(x string) bool { return x != want }), 3, "queue, exchange and binding")
	}
}

func TestThePictureSaysWhereMessagesEnd(t *testing.T) {
	s := &Scene{Wiring: Wiring{Exchanges: []client.ExchangeInfo{{Name: "unbound"}}}}
	s.addQueue("drains")
	s.Queues[0].Out = 1
	s.addQueue("polled").Polled = true
	require.Subset(t, s.draw(Scope{}).texts(), []string{"no bindings", "clients", "just left", "polling"})
}

func TestAHubWithUnroutableMessagesIsDrawnOnce(t *testing.T) {
	sns := client.Exchange{Labels: map[string]string{snstopic.Label: "true"}}
	sender := []client.Use{{Service: named("web"), Exchange: "events", Keys: []string{"mistyped"}}}
	for name, c := range map[string]struct {
		Wiring
		senders  []client.Use
		showsKey bool
	}{
		"exchange":       {sharedExchange().Wiring, sender, true},
		"unknown sender": {sharedExchange().Wiring, nil, false},
		"SNS topic":      {Wiring{Exchanges: []client.ExchangeInfo{{Name: "events", Exchange: sns}}}, sender, false},
	} {
		for _, used := range []bool{false, true} {
			s := &Scene{Wiring: c.Wiring, Unroutable: []status.Unroutable{{DropInfo: client.DropInfo{Name: "events", Messages: 3}, Senders: c.senders}}}
			s.addQueue("orders", "events")
			if used {
				s.publishes("web", "events", "orders", "orders")
			}
			p := s.draw(Scope{})
			require.Contains(t, p.places(), "exchange-events", name)
			require.NotContains(t, p.places(), "unroutable-events", name)
			require.Subset(t, p.texts(), []string{"unroutable", "3 dropped"}, name)
			require.Equal(t, c.showsKey, slices.Contains(p.texts(), "mistyped"), name)
			require.Equal(t, 1+len(c.senders), p.arrows(func(Arrow) bool { return true }), name)
		}
	}
}

func TestFindingsOfTheClusterAreAboveEveryPicture(t *testing.T) {
	s := &Scene{Findings: []finding.Finding{{Harm: finding.Notice}, {Harm: finding.Critical}, {Harm: finding.Degraded}}}
	s.addQueue("orders")
	p := s.draw(Scope{Queue: " orders "})
	require.NotEmpty(t, p.Groups)
	require.Equal(t, s.Findings[1:], p.Cluster)
	require.Equal(t, s.Findings[:1], p.Findings)
}
