package transport

import "github.com/ferrymq/ferrymq/transport/api"

// watchSamples are the frames of a watch, also between nodes.
func watchSamples() []sample {
	watch, reply := Watch{Queue: "jobs", WaitMs: 20000, Want: 10}, WatchReply{Messages: 10}
	return []sample{
		of("watch", OpWatch, 31, watch),
		of("queryreply-watch", OpQueryReply, 31, QueryReply{Body: Marshal(&reply)}),
		of("queryreply-watch-repeatable", OpQueryReply, 31, QueryReply{Body: Marshal(&WatchReply{Repeatable: []string{"try-1"}})}),
		of("peerwatch-attempt", OpPeerWatch, 0, PeerWatch{ID: 78, Watch: Watch{Queue: "jobs", Want: 10, AttemptID: "try-1", User: "ann"}}),
		of("peerwatch", OpPeerWatch, 0, PeerWatch{ID: 77, Watch: watch}),
		of("peerwatchreply", OpPeerWatchReply, 0, PeerWatchReply{ID: 77, Reply: reply}),
		of("peerwatchreply-error", OpPeerWatchReply, 0, PeerWatchReply{ID: 78, Error: &Error{Code: api.CodeNotLeader, Retryable: true}}),
	}
}
