package console

import (
	"bytes"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/table"
	"github.com/ferrymq/ferrymq/internal/admin/health"
)

// pageOf returns the text of a page with the data.
func pageOf(t *testing.T, name string, data any) string {
	t.Helper()
	var b bytes.Buffer
	require.NoError(t, parsePage(name).ExecuteTemplate(&b, "layout.html", view{Page: name, Data: data}))
	return b.String()
}

func TestPagesSurviveAListThatFails(t *testing.T) {
	var fails iter.Seq2[int, error] = func(yield func(int, error) bool) { yield(0, client.ErrUnsupported) }
	missing := []client.MissingNode{{Node: "n3", Text: "node n3 does \x1b not answer"}}
	l := listClients(plainRequest, fails, &missing, func(int) clientRow { return clientRow{} })
	require.Equal(t, []string{client.ErrUnsupported.Error(), `node n3 does \x1b not answer`}, l.Missing)
	require.Empty(t, l.Rows)

	page := pageOf(t, "queue", queueData{QueueInfo: client.QueueInfo{Name: "orders"}, Clients: l})
	require.Contains(t, page, client.ErrUnsupported.Error())
	require.NotContains(t, page, "No program consumes")
	require.Contains(t, page, "Since it was created")
	page = pageOf(t, "cluster", clusterData{Clients: l})
	require.Contains(t, page, client.ErrUnsupported.Error())
}

func TestClientsWithTheOldestMessageAreShown(t *testing.T) {
	many := func(yield func(int, error) bool) {
		for i := 0; yield(i, nil); i++ {
		}
	}
	l := listClients(plainRequest, many, new([]client.MissingNode), func(i int) clientRow { return clientRow{Leased: 1, Oldest: time.Duration(i)} })
	require.True(t, l.More)
	require.Equal(t, listMax, l.All)
	require.Len(t, l.Rows, table.PageRows)
	require.Equal(t, time.Duration(listMax-1), l.Rows[0].Oldest)
}

func TestPagesShowTheUsersOfDoors(t *testing.T) {
	q := client.QueueInfo{Name: "orders", Ready: 1, Polled: true}
	require.Equal(t, health.Works, status.Queue{QueueInfo: &q}.State())
	require.Contains(t, pageOf(t, "queue", queueData{QueueInfo: q}), "Programs poll this queue")
	var d clusterData
	d.Clients.Rows = []clientRow{{User: "ann", Door: "sqs", Addr: "192.0.2.7"}}
	require.Regexp(t, "<td>ann</td><td>sqs</td>.*192.0.2.7", pageOf(t, "cluster", d))
}

func TestAConsumerThatMostlyFailsIsMarked(t *testing.T) {
	for w, want := range map[client.Workload]string{
		{Settled: 100, Failed: 90, Speed: 9}: "most attempts failed",
		{Settled: 100, Failed: 20, Speed: 9}: "works",
		{Settled: 1, Failed: 1, Speed: 1}:    "works",
	} {
		got, _ := workState(&clientRow{Speed: float32(w.Speed)}, w)
		require.Equal(t, want, got)
	}
}
