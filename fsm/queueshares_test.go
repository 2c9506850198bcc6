package fsm

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// smallRoom holds 200 queues.
var smallRoom = command.QueueRoom{Bytes: 200 * (pairBytes + 40), Assured: 200 * pairBytes / 16}

func newSharesDriver(t *testing.T) *driver {
	d := newUsersDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionQueueShares})
	d.setUsers(access.User{Name: "ann", Admin: true}, access.User{Name: "bob", Admin: true})
	return d
}

// leak tries to create 250 queues in one entry. It returns how many it got, and the last result.
func (d *driver) leak(user, format string, room command.QueueRoom) (created int, last Result) {
	var all []command.Command
	for h := d.as(user); len(all) < 250; h.Number++ {
		h.AnsweredThrough = h.Number - 1
		all = append(all, &command.QueueCreate{OpHeader: h, Queue: fmt.Sprintf(format, len(all)), Room: room})
	}
	for _, last = range d.do(all...).Results {
		if last.Code == api.CodeOK {
			created++
		}
	}
	return created, last
}

func (d *driver) createAs(user, queue string) api.Code {
	return d.code(&command.QueueCreate{OpHeader: d.as(user), Queue: queue, Room: smallRoom})
}

func TestLeakedQueuesStopOnlyTheirUserAndVhost(t *testing.T) {
	d := newSharesDriver(t)
	created, last := d.leak("ann", "vhost.office.tmp-%03d", smallRoom)
	require.Equal(t, 200*16/17, created)
	require.Equal(t, "user ann has 188 queues in vhost office, and memory is short: use fewer queues, or raise --memory-limit", last.Detail)
	uses := limit.Uses{limit.Queues: {Used: 8, Max: 10, Of: d.s.layout.NameOf(1)}}
	d.s.NoteLimits(&uses)
	require.Contains(t, uses[limit.Queues].By, "user ann has 188 queues in vhost office, such as vhost.office.tmp-187")

	definitions, err := d.s.CopyDefinitions()
	require.NoError(t, err)
	require.Equal(t, d.s.shares, definitions.(*state).shares)
	require.Equal(t, d.s.shares, copyOf(t, d.s).shares)

	d.ok(&command.TopicCreate{OpHeader: d.as("ann"), Topic: "t"})
	require.Equal(t, api.CodeBusy, d.code(&command.Subscribe{OpHeader: d.as("ann"), Topic: "t", Queue: "vhost.office.s", Filter: ">", Room: smallRoom}))
	require.Equal(t, api.CodeOK, d.createAs("ann", "vhost.office.tmp-000"), "it exists")
	require.Equal(t, api.CodeOK, d.createAs("ann", "vhost.shop.q"))
	require.Equal(t, api.CodeOK, d.createAs("bob", "vhost.office.q"))
	d.ok(&command.QueueCreate{OpHeader: d.as("ann"), Queue: "vhost.office.restored", Room: command.RestoredRoom})
	d.ok(&command.QueueCreate{OpHeader: d.as("ann"), Queue: "vhost.office.worker", Room: smallRoom, Options: api.QueueOptions{Rules: api.QueueRules{AutoDelete: true}}})

	for i := range 6 {
		d.ok(&command.QueueDelete{OpHeader: d.as("bob"), Queue: fmt.Sprintf("vhost.office.tmp-%03d", i)})
	}
	d.ok(&command.Publish{OpHeader: d.as("bob"), Queue: "vhost.shop.q", Count: 1000, Records: testRecords(1000, 100)})
	require.Equal(t, api.CodeOK, d.createAs("ann", "vhost.office.new"), "messages do not count")
}

func TestLeakedVhostsStopOnlyTheirUser(t *testing.T) {
	d := newSharesDriver(t)
	_, last := d.leak("ann", "vhost.test-%03d.queue", smallRoom)
	require.Contains(t, last.Detail, "user ann has 196 queues in this shard")
	require.Equal(t, api.CodeOK, d.createAs("bob", "q"))
}

func TestSmallSharesGoOnAboveTheLimit(t *testing.T) {
	d := newSharesDriver(t)
	created, _ := d.leak("ann", "a%d", command.QueueRoom{})
	require.Equal(t, 250, created)
	require.Equal(t, api.CodeBusy, d.createAs("ann", "q"))
	created, _ = d.leak("bob", "b%d", smallRoom)
	require.Equal(t, 4, created)
}

func TestCreationIsRepeatedWithTheRoomOfAnotherLeader(t *testing.T) {
	d := newSharesDriver(t)
	d.ok(&command.TopicCreate{OpHeader: d.as("ann"), Topic: "t"})
	create, subscribe := d.as("ann"), d.as("ann")
	for _, room := range []command.QueueRoom{smallRoom, {}, {Bytes: 1}} {
		d.ok(&command.QueueCreate{OpHeader: create, Queue: "q", Room: room})
		d.ok(&command.Subscribe{OpHeader: subscribe, Topic: "t", Queue: "s", Filter: ">", Room: room})
	}
	require.Equal(t, api.CodeConflict, d.code(&command.QueueCreate{OpHeader: create, Queue: "other", Room: smallRoom}))
}

func TestFixedLimitsOfQueuesKeepAReserve(t *testing.T) {
	labelled := &queueOptions{QueueOptions: api.QueueOptions{Labels: []api.Label{{Name: strings.Repeat("x", 1024-api.LabelOverheadBytes)}}}}
	for fit, options := range map[int64]*queueOptions{api.MaxQueues / 2: nil, api.MaxShardLabelBytes / 1024: labelled} {
		s, q := newSharesDriver(t).s, &queue{name: "q", creator: "ann", options: options}
		s.shares.add(q, fit*93/100, q.footprint())
		require.Zero(t, s.checkShare(q, command.QueueRoom{}))
		s.shares.add(q, fit*2/100, q.footprint())
		require.Equal(t, api.CodeBusy, s.checkShare(q, command.QueueRoom{}).Code)
		require.Zero(t, s.checkShare(&queue{name: "q", creator: "bob", options: options}, command.QueueRoom{}))
		s.version = command.VersionQueueShares - 1
		require.Zero(t, s.checkShare(q, command.QueueRoom{}))
	}
}

func TestLeakedQueuesLeaveBindingsForOthers(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	d := newDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionQueueShares})
	for i := 0; ; i++ {
		name := fmt.Sprint("q", i)
		all := []command.Command{&command.QueueCreate{OpHeader: d.op(), Queue: name}}
		for k := range 50 {
			all = append(all, &command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "amq.direct", Destination: name, Key: fmt.Sprint(i, k)}})
		}
		a, err := d.s.Apply(d.s.Index()+1, entryOf(d.s.Clock(), all...))
		require.NoError(t, err)
		if strings.Contains(a.Results[0].Detail, "too many bindings") {
			break
		}
		require.Equal(t, api.CodeOK, a.Results[50].Code)
	}
	require.Zero(t, d.s.checkShare(&queue{name: "vhost.shop.q"}, command.QueueRoom{}))
}

func TestQueueMemoryIsNearTheHeap(t *testing.T) {
	const queues = 1000
	for _, kind := range []string{"plain", "options", "breaker", "subscription", "bound", "filled"} {
		d := newDriver(t)
		d.ok(&command.SetVersion{Version: command.VersionCurrent})
		d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
		apply := func(c command.Command) { // without the checks of the driver, which read all queues
			a, err := d.s.Apply(d.s.Index()+1, entryOf(d.s.Clock(), c))
			require.NoError(t, err)
			require.Equal(t, api.CodeOK, a.Results[0].Code)
		}
		runtime.GC()
		before := heap()
		for i := range queues {
			name := fmt.Sprint("reply-", i)
			switch kind {
			case "subscription":
				apply(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: name, Filter: name})
			case "options":
				apply(&command.QueueCreate{OpHeader: d.op(), Queue: name, Options: api.QueueOptions{Labels: []api.Label{{Name: "name", Value: name}}}})
			default:
				apply(&command.QueueCreate{OpHeader: d.op(), Queue: name, Settings: api.QueueSettings{Breaker: kind == "breaker"}})
			}
			switch kind {
			case "bound":
				apply(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "amq.direct", Destination: name, Key: name}})
			case "filled":
				apply(&command.Publish{OpHeader: d.op(), Queue: name, Count: 1, Records: testRecords(1, 1)})
				apply(&command.Consume{OpHeader: d.op(), Queue: name, Consumer: uint32(i + 1), CreditMessages: 1, CreditBytes: 1 << 20})
				q, _ := d.s.Queue(name)
				apply(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{{Incarnation: q.Incarnation, Place: 1, Token: d.s.tokens, Action: api.ActionAck}}})
				apply(&command.Cancel{OpHeader: d.op(), Consumer: uint32(i + 1)})
			}
		}
		used := heap() - before
		require.InEpsilon(t, used, d.s.QueueMemory(), 0.15, kind)
	}
}
