package transport

import "github.com/ferrymq/ferrymq/transport/api"

// historySamples are the frames of histories and replays.
func historySamples() []sample {
	head := func(number uint64) OpHeader { return OpHeader{Handle: 1, Number: number, AnsweredThrough: number - 1} }
	reply := func(name string, stream uint32, body []byte) sample {
		return of(name, OpQueryReply, stream, QueryReply{Index: 1003, Body: body})
	}
	size := api.HistorySize{Bytes: 1 << 30, Memory: 1 << 20}
	settings := api.HistorySettings{Source: "orders", Exchange: true, AgeMs: 86_400_000, Max: size, Shared: true}
	request := api.ReplayRequest{History: "orders.history", As: "billing", SinceMs: -3_600_000, UntilMs: 1_800_000_000_000, UntilSubscribed: true,
		Message: api.MessageID{Group: 1, Index: 900, Position: 2}}
	in := api.HistoryRange{Incarnation: 7, After: 10, Last: 90, SinceMs: 1_799_000_000_000, UntilMs: 1_800_000_000_000, Missing: 1, CutMs: 1_799_500_000_000}
	replay := api.Replay{Request: request, Range: in, Rate: 500, Partial: true, Awaited: true, ID: 1000, State: api.ReplayStopped, Owner: "shop",
		StartedMs: 1_800_000_000_000, At: 40, Published: 27, Skipped: 2, Missing: 1, Failure: "denied"}
	step := api.ReplayStep{ID: 1000, From: 10, To: 40, Missing: 1}
	return []sample{
		of("keep", OpKeep, 90, Keep{OpHeader: head(90), Settings: settings}),
		of("replay", OpReplay, 91, Replay{OpHeader: head(91), Queue: "billing", Action: api.ReplayStop, Replay: replay, Step: step}),
		of("commit-replay", OpCommit, 92, Commit{OpHeader: head(92), Replay: &step}),
		of("query-kept", OpQuery, 93, Query{Kind: QueryBrowse, Body: BrowseQuery{Queue: "orders.history", After: 10,
			Kept: &KeptQuery{Request: request, Range: in, Form: KeptReplayed, KeepIDs: true, UserID: "shop"}}.AppendTo(nil)}),
		reply("queryreply-kept", 93, BrowseReply{Next: 40, More: true,
			Kept: &KeptReply{Range: in, Count: 1, Repeats: 1, Missing: 1, Fault: "unreadable", Large: true, Messages: []byte{0xc4, 0}}}.AppendTo(nil)),
		reply("queryreply-histories", 94, QueueList{Queues: []api.QueueInfo{{Name: "orders.history", Replay: &replay, History: &api.HistoryInfo{Settings: settings,
			Messages: 80, Size: size, Full: size, OldestMs: 1_799_500_000_000, LacksMs: 1_799_400_000_000, Kept: 90, Expired: 9, Cut: 1, Owner: "shop", Stopped: true, NoSource: true}}}}.AppendTo(nil)),
		reply("queryreply-history-room", 95, Marshal(&api.HistoryRoom{Max: size, Taken: size})),
	}
}
