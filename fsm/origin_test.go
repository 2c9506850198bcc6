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
