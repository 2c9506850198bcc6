package broker

import (
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// historyRightsRows are the rows of histories and replays. Each first keeps the history of q.
func historyRightsRows() []rightsRow {
	settings := api.HistorySettings{Source: "q", AgeMs: 60_000, Max: api.HistorySize{Bytes: 1 << 20, Memory: 1 << 20}}
	request := api.ReplayRequest{History: "q.history", As: "to"}
	row := func(op transport.Op, needs string, body func(transport.OpHeader) payload) rightsRow {
		return rightsRow{op, needs, func(s *rightsScene) payload {
			s.g.raise(api.VersionHistories)
			s.root.ok(transport.OpKeep, transport.Keep{OpHeader: s.root.header(), Settings: settings})
			return body(s.h())
		}}
	}
	type header = transport.OpHeader
	return []rightsRow{
		queryRow("", transport.QueryHistories, ""),
		queryRow("any:q", transport.QueryHistoryRoom, "q"),
		row(transport.OpKeep, "manage:q consume:q manage:q.history", func(h header) payload { return transport.Keep{OpHeader: h, Settings: settings} }),
		row(transport.OpReplay, "consume:q.history publish:to", func(h header) payload {
			return transport.Replay{OpHeader: h, Queue: "to", Action: api.ReplayStart, Replay: api.Replay{Request: request}}
		}),
		row(transport.OpQuery, "consume:q.history", func(header) payload {
			return transport.Query{Kind: transport.QueryBrowse, Body: transport.BrowseQuery{Queue: "q.history", Kept: &transport.KeptQuery{}}.AppendTo(nil)}
		}),
	}
}
