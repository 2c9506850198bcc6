package console

import (
	"bytes"
	"html"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/transport/api"
)

// threeNodes returns the state that n1 reports. Each node is + (healthy), ~ (connected, but
// unhealthy) or - (not connected).
func threeNodes(leader, nodes string) status.Cluster {
	g := client.GroupInfo{Leader: leader}
	for i, name := range []string{"n1", "n2", "n3"} {
		m := client.MemberInfo{Node: name, ServerID: name + "-0a", Voter: true, Healthy: nodes[i] == '+'}
		if nodes[i] != '-' {
			m.MachineVersion = api.VersionServed
		}
		g.Members = append(g.Members, m)
	}
	return status.Cluster{ClusterInfo: client.ClusterInfo{Node: "n1", Groups: []client.GroupInfo{g}}, Confirmed: leader != ""}
}

var plainRequest = httptest.NewRequest("GET", Path, nil)

func render(t *testing.T, v view) string {
	t.Helper()
	var b bytes.Buffer
	require.NoError(t, parsePage(v.Page).ExecuteTemplate(&b, "layout.html", v))
	return html.UnescapeString(b.String())
}

func clusterPage(t *testing.T, c status.Cluster) string {
	d, err := clusterDataOf(plainRequest, c)
	require.NoError(t, err)
	return render(t, view{Page: "cluster", Data: d})
}

func TestRemovalIsOfferedOnlyForANodeThatTheLeaderCannotReach(t *testing.T) {
	cutOff, replaced := threeNodes("n2", "++-"), threeNodes("n1", "++-")
	cutOff.Confirmed, cutOff.Groups[0].Fault = false, "timeout"
	stuck := threeNodes("n2", "+++")
	stuck.Groups[0].Warnings = []string{"not_committing"}
	unfit := threeNodes("n1", "++~")
	unfit.Groups[0].Members[2].Unfit = "its log is ahead"
	replaced.Groups[0].Members[2].Lost = true
	replaced.Groups[0].Members = append(replaced.Groups[0].Members, client.MemberInfo{Node: "n3", ServerID: "n3-0b", Healthy: true})
	for want, c := range map[string]status.Cluster{
		"Node n1 is connected, but not in step":  threeNodes("n1", "~~~"),
		"Correct the MTU between n2":             stuck,
		"its log is ahead":                       unfit,
		"3 of 3 voters answer":                   threeNodes("", "~++"),
		"Start the nodes that are not connected": threeNodes("", "~--"),
		"The leader n2 does not answer":          cutOff,
		"the leader removes the old server":      replaced,
	} {
		page := clusterPage(t, c)
		require.Contains(t, page, want)
		require.NotRegexp(t, "cluster remove|Node n1 does not answer|cluster continues", page, want)
	}
	page := clusterPage(t, threeNodes("n1", "++-"))
	require.Contains(t, page, "ferry cluster remove n3-0a")
	require.Contains(t, page, "removes the node permanently")
}

func TestCommandsOfButtonsSayWhatTheyDestroy(t *testing.T) {
	c := &caller{console: &Console{}}
	q := client.QueueInfo{Name: "orders", DeadLetter: "orders.dlq"}
	page := render(t, view{Page: "queue", Offers: queueOffers(c, &q), Data: queueData{QueueInfo: q}})
	require.Contains(t, page, "permanently deletes all messages")
	require.Contains(t, page, "permanently deletes the queue")
	require.NotContains(t, page, "/console/do/", "the console only shows")
	m := client.BrowsedMessage{Death: &client.Death{Queue: "orders"}}
	page = render(t, view{Page: "message", Offers: messageOffers(c, "orders.dlq", &m, true), Data: messageData{Found: &messageRow{BrowsedMessage: m}}})
	for _, loss := range []string{"permanently deletes the message", "earlier attempts are lost", "old body is lost"} {
		require.Contains(t, page, loss)
	}
}

func TestEveryDeletionAsksFirst(t *testing.T) {
	for name, a := range actions {
		if a.danger || strings.Contains(name, "delete") || (a.command != nil && a.command(nil).Loss() != "") {
			require.NotNil(t, a.ask, name)
		}
	}
}

func TestAllIsWellOnlyIfEverythingWasSeenJustNow(t *testing.T) {
	const well = "Nothing needs you"
	require.Contains(t, render(t, view{Page: "overview", Data: overviewData{SeesAll: true}}), well)
	require.NotContains(t, render(t, view{Page: "overview", Data: overviewData{}}), well)
	require.NotContains(t, render(t, view{Page: "overview", Old: "These values are old", Data: overviewData{SeesAll: true}}), well)
}
