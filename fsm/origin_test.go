package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// routeLetters does the forwarder's work for the letters of a queue.
func (d *driver) routeLetters(queue string, to ...string) {
	r := d.s.RoutedLetters(d.queue(queue).Incarnation, 0, api.MaxItems)
	address := routed.Address{Keys: to, DeadLetter: true}
	data, err := record.Append(address.AppendTo(nil), &record.Message{})
	require.NoError(d.t, err)
	for i := range r.Letters {
		d.ok(&command.Commit{OpHeader: d.as(""), Settles: []api.SettleItem{r.Settle(&r.Letters[i])},
			Publishes: []command.CommitPublish{{Count: 1, Records: wire.AppendBytes(nil, data)}}})
	}
}

func TestRoutedLetterKeepsItsOriginFromVersion4On(t *testing.T) {
	d := newOptionsDriver(t)
	routes := api.QueueOptions{Rules: api.QueueRules{DeadLetterRoute: api.DeadLetterRoute{Set: true}}}
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "work", Options: routes})
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "retry", Options: routes, Settings: api.QueueSettings{TTLMs: 10, ExpiredDead: true}})
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "failed"})
	die := func(to ...string) {
		d.ok(&command.Publish{OpHeader: d.as(""), Queue: "work", Count: 3, Records: testRecords(3, 4)})
		items := d.takeFrom("work", 3, api.ActionReject)
		items[0].Error = strings.Repeat("frame\n", 1000) + "KeyError"
		d.ok(&command.Settle{OpHeader: d.as(""), Items: items})
		d.routeLetters("work", to...)
	}
	want := func(queue string, ready, letters uint64) {
		t.Helper()
		q, _ := copyOf(t, d.s).Queue(queue)
		require.Equal(t, []uint64{ready, letters}, []uint64{q.Ready, q.ForwardedLetters}, queue)
	}
	die("failed")
	want("failed", 3, 0)
	d.ok(&command.QueuePurge{OpHeader: d.as(""), Queue: "failed"})

	d.ok(&command.SetVersion{Version: 4})
	die("failed", "retry")
	want("failed", 3, 3)
	want("retry", 3, 0)
	page, _ := copyOf(t, d.s).Browse("failed", BrowseQuery{})
	require.Equal(t, "work", page.Messages[0].Origin.Queue)
	require.Regexp(t, "\nKeyError$", page.Messages[0].Origin.Error)
	ties := map[Tie]bool{}
	require.NoError(t, copyOf(t, d.s).Ties(func(tie Tie) { ties[tie] = true }))
	require.Equal(t, map[Tie]bool{{"failed", "has dead letters that a redrive returns to", "work"}: true}, ties)

	d.lease += 100
	d.do()
	d.routeLetters("retry", "work")
	want("work", 3, 0)

	d.ok(&command.Settle{OpHeader: d.as(""), Items: d.takeFrom("failed", 1, api.ActionReject)})
	want("failed.dlq", 1, 0)
	d.takeFrom("failed", 1, api.ActionAck)
	d.ok(&command.QueuePurge{OpHeader: d.as(""), Queue: "failed"})
	want("failed", 0, 1) // the leased one
}

func TestRedrivePushesNothingOutFromVersion4On(t *testing.T) {
	limit := func(n uint64) api.Limit { return api.Limit{Set: true, Max: n} }
	for name, c := range map[string]struct {
		version          command.Version
		target           string
		rules            api.QueueRules
		last             api.Code
		ready, pushedOut uint64
	}{
		"messages":   {4, "", api.QueueRules{MaxReady: limit(2)}, api.CodeBusy, 2, 0},
		"bytes":      {4, "", api.QueueRules{MaxReadyBytes: limit(250)}, api.CodeBusy, 2, 0},
		"never fits": {4, "", api.QueueRules{MaxReadyBytes: limit(50)}, api.CodeTooLarge, 0, 0},
		"forwarded":  {4, "short", api.QueueRules{MaxReady: limit(2)}, api.CodeOK, 2, 1},
		"version 3":  {3, "", api.QueueRules{MaxReady: limit(2)}, api.CodeOK, 2, 1},
	} {
		t.Run(name, func(t *testing.T) {
			d := newOptionsDriver(t)
			d.do(&command.SetVersion{Version: c.version})
			d.ok(createWith(d.as(""), "short", c.rules))
			d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "work", Options: api.QueueOptions{DeadLetterTarget: c.target}})
			first := d.ok(&command.Publish{OpHeader: d.as(""), Queue: "work", Count: 3, Records: testRecords(3, 100)}).Results[0]
			items := d.takeFrom("work", 3, api.ActionReject)
			d.ok(&command.Settle{OpHeader: d.as(""), Items: items})
			var last api.Code
			for i := range uint32(3) {
				last = d.code(&command.Amend{OpHeader: d.as(""), Queue: "work.dlq", Action: api.AmendMove, To: "short",
					Items: []api.AmendItem{{Place: uint64(i + 1), Index: first.Index, Position: first.Position + i}}})
			}
			require.Equal(t, c.last, last)
			require.Equal(t, c.ready, d.queue("short").Ready)
			require.Equal(t, c.pushedOut, d.queue("short.dlq").Ready)
			require.Equal(t, 3-c.ready-c.pushedOut, d.queue("work.dlq").Ready)
		})
	}
}
