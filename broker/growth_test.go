package broker

import (
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// alarmed starts two nodes with a client each. The test switches an alarm of the leader on
// and off.
func alarmed(t *testing.T, f func(on func(bool), clients map[string]*testClient)) {
	synctest.Test(t, func(t *testing.T) {
		const mark = 1000
		var free atomic.Uint64
		free.Store(2 * mark)
		p := newPair(t, func(o *Options) {
			if o.Node == "a" {
				o.Disk = func() (uint64, uint64, error) { return free.Load(), mark, nil }
			}
		})
		f(func(on bool) {
			free.Store(map[bool]uint64{false: 2 * mark}[on])
			awaitSample()
		}, map[string]*testClient{"near": attached(t, p.a, 1), "far": attached(t, p.b, 2)})
	})
}

// TestCommitUnderAlarm: during an alarm, a commit is accepted if its messages weigh no
// more than those that it acks, on every node.
func TestCommitUnderAlarm(t *testing.T) {
	small, large := "x", strings.Repeat("x", 4000)
	ack := []api.Action{api.ActionAck}
	for name, tc := range map[string]struct {
		in      []string
		actions []api.Action // of each; the last of those beyond them, too
		out     []string
		want    api.Code
	}{
		"handed on as it is":           {[]string{large}, ack, []string{large}, api.CodeOK},
		"one byte more":                {[]string{large}, ack, []string{large + "x"}, api.CodeBusy},
		"a small one, a little larger": {[]string{small}, ack, []string{strings.Repeat("x", 200)}, api.CodeOK},
		"a small one, much larger":     {[]string{small}, ack, []string{strings.Repeat("x", 300)}, api.CodeBusy},
		"small ones become more":       {[]string{small, small}, ack, []string{small, small, small}, api.CodeBusy},
		"a large one is split":         {[]string{large}, ack, []string{small, small, small}, api.CodeOK},
		"and into too many":            {[]string{large}, ack, make([]string, 16), api.CodeBusy},
		"several become one":           {[]string{large, large}, ack, []string{large + large}, api.CodeOK},
		"acked without anything":       {[]string{large}, ack, nil, api.CodeOK},
		"extended":                     {[]string{large}, []api.Action{api.ActionExtend}, []string{small}, api.CodeBusy},
		"nacked":                       {[]string{large}, []api.Action{api.ActionNack}, []string{small}, api.CodeBusy},
		"rejected":                     {[]string{large}, []api.Action{api.ActionReject}, []string{small}, api.CodeBusy},
		"a large one extended beside a small one acked": {[]string{small, large},
			[]api.Action{api.ActionAck, api.ActionExtend}, []string{large}, api.CodeBusy},
	} {
		t.Run(name, func(t *testing.T) {
			alarmed(t, func(on func(bool), clients map[string]*testClient) {
				for node, c := range clients {
					on(false)
					c.create(node)
					c.create(node + "-out")
					c.consume(node, 1)
					c.wantCode(c.publish(node, tc.in...), api.CodeOK)
					var items []api.SettleItem
					for i := range tc.in {
						it := settlesOf(tc.actions[min(i, len(tc.actions)-1)], c.delivery())[0]
						if it.Action == api.ActionNack {
							it.Reason = api.ReasonMessage
						}
						items = append(items, it)
					}
					on(true)
					commit := func(want api.Code) transport.Result {
						m := transport.Commit{OpHeader: c.header(), Settles: items}
						if len(tc.out) > 0 {
							p := publishOf(transport.OpHeader{}, "", tc.out...)
							m.Publishes = []transport.CommitPublish{{Queue: node + "-out", Count: p.Count, Records: p.Records}}
						}
						return c.wantCode(c.send(transport.OpCommit, m), want)
					}
					if r := commit(tc.want); r.Code == api.CodeBusy && (r.Cause != api.CauseDisk || r.RetryAfterMs == 0) {
						t.Fatalf("%s: %+v", node, r)
					}
					if tc.want == api.CodeBusy {
						on(false)
						commit(api.CodeOK)
					}
				}
			})
		})
	}
}

// TestCommitOfALostLeaseUnderAlarm: a commit with a lost lease stores nothing. So its
// result is the lost lease, and not the alarm.
func TestCommitOfALostLeaseUnderAlarm(t *testing.T) {
	alarmed(t, func(on func(bool), clients map[string]*testClient) {
		for node, c := range clients {
			on(false)
			c.create(node)
			c.consume(node, 1)
			c.wantCode(c.publish(node, "x"), api.CodeOK)
			d := []transport.Delivery{c.delivery()}
			c.wantCode(c.settle(api.ActionAck, d...), api.CodeOK)
			on(true)
			c.wantCode(c.commit(d, node, strings.Repeat("x", 4000)), api.CodeLeaseLost)
		}
	})
}

// TestCommitOfASharedRecordUnderAlarm: a record that several subscriptions share is freed
// by its last ack.
func TestCommitOfASharedRecordUnderAlarm(t *testing.T) {
	large := strings.Repeat("x", 4000)
	alarmed(t, func(on func(bool), clients map[string]*testClient) {
		for node, c := range clients {
			on(false)
			c.wantCode(c.send(transport.OpTopicCreate, transport.TopicCreate{OpHeader: c.header(), Topic: node}), api.CodeOK)
			c.create(node + "-out")
			for i, name := range []string{node + "-1", node + "-2"} {
				c.wantCode(c.send(transport.OpSubscribe, transport.Subscribe{OpHeader: c.header(), Topic: node, Filter: ">", Queue: name}), api.CodeOK)
				c.consume(name, uint32(i+1))
			}
			c.wantCode(c.publish(node, large), api.CodeOK)
			first, last := []transport.Delivery{c.delivery()}, []transport.Delivery{c.delivery()}
			on(true)
			c.wantCode(c.commit(first, node+"-out", large), api.CodeBusy)
			c.wantCode(c.commit(first, node+"-out", "x"), api.CodeOK)
			c.wantCode(c.commit(last, node+"-out", large), api.CodeOK)
		}
	})
}

// TestCommitUnderBacklogAlarm: while a group has too many messages, a commit is accepted only if it
// stores no more messages than it acks. Each matching subscription stores one.
func TestCommitUnderBacklogAlarm(t *testing.T) {
	p := newPair(t, func(o *Options) { o.BacklogLimit = 2400 })
	near, far := attached(t, p.a, 1), attached(t, p.b, 2)
	near.create("out")
	near.wantCode(near.send(transport.OpTopicCreate, transport.TopicCreate{OpHeader: near.header(), Topic: "t"}), api.CodeOK)
	for name, filter := range map[string]string{"s1": ">", "s2": ">", "s3": "other"} {
		near.wantCode(near.send(transport.OpSubscribe, transport.Subscribe{OpHeader: near.header(), Topic: "t", Filter: filter, Queue: name}), api.CodeOK)
	}
	leased := map[*testClient][]transport.Delivery{}
	for name, c := range map[string]*testClient{"near": near, "far": far} {
		c.create(name)
		c.consume(name, 1)
		c.wantCode(c.publish(name, strings.Repeat("x", 4000), "x", "x"), api.CodeOK)
		leased[c] = []transport.Delivery{c.delivery(), c.delivery(), c.delivery()}
	}
	near.wantCode(near.publish("out", make([]string, 300)...), api.CodeOK)
	for c, d := range leased {
		if r := c.wantCode(c.commit(d[:1], "t", "x"), api.CodeBusy); !strings.Contains(r.Detail, "too many messages") {
			t.Fatalf("%+v", r)
		}
		c.wantCode(c.commit(d[:1], "out", "x", "x"), api.CodeBusy)
		c.wantCode(c.commit(d[:1], "out", "x"), api.CodeOK)
		c.wantCode(c.commit(d[1:], "t", "x"), api.CodeOK)
		c.wantCode(c.commit(d[:1], "t", "x"), api.CodeLeaseLost)
	}
}

// TestWeightUnderAlarm: during an alarm, no commit increases the total weight of the
// messages, and no commit that would not increase it is refused.
func TestWeightUnderAlarm(t *testing.T) {
	alarmed(t, func(on func(bool), clients map[string]*testClient) {
		for node, c := range clients {
			rng := rand.New(rand.NewPCG(1, uint64(len(node))))
			some := func(most int) (bodies []string) {
				for range 1 + rng.IntN(most) {
					bodies = append(bodies, strings.Repeat("x", rng.IntN(8)*rng.IntN(150)))
				}
				return bodies
			}
			weigh := func(records []byte, count uint32) (sum int) {
				_ = transport.EachRecord(records, count, func(r []byte) error { // the test created the records
					sum += max(256, len(r))
					return nil
				})
				return sum
			}
			on(false)
			c.create(node)
			c.consume(node, 1)
			stored := 0
			for range 30 {
				p := publishOf(c.header(), node, "x", strings.Repeat("x", 1000))
				c.wantCode(c.send(transport.OpPublish, p), api.CodeOK)
				stored += int(p.Count)
			}
			on(true)
			passed := map[bool]int{}
			var hand []transport.Delivery
			for range 300 {
				for ; stored > 0 && len(hand) < 3; stored-- {
					hand = append(hand, c.delivery())
				}
				n := min(len(hand), 1+rng.IntN(3))
				if n == 0 {
					break
				}
				out, freed := some(4), 0
				for _, d := range hand[:n] {
					freed += max(256, len(d.Record))
				}
				p := publishOf(transport.OpHeader{}, node, out...)
				passes := weigh(p.Records, p.Count) <= freed
				passed[passes]++
				if !passes {
					c.wantCode(c.commit(hand[:n], node, out...), api.CodeBusy)
					continue
				}
				c.wantCode(c.commit(hand[:n], node, out...), api.CodeOK)
				hand, stored = hand[n:], stored+len(out)
			}
			if passed[true] < 50 || passed[false] < 50 {
				t.Fatalf("%s: too few of one kind: %v", node, passed)
			}
		}
	})
}
