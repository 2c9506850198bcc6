package server

import (
	"context"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/replay"
	"github.com/ferrymq/ferrymq/transport/access"
)

// runReplays runs the replays of the shards that this node leads, until ctx ends.
func (s *Supervisor) runReplays(ctx context.Context) {
	doors := httpAccess{s.conf, s.runningBroker}
	replay.Run(ctx, replay.Options{
		Running: func() []fsm.RunningReplay {
			if b, err := s.runningBroker(); err == nil {
				return b.RunningReplays()
			}
			return nil // there is no broker during a rebuild
		},
		Commands: func() int64 {
			if b, err := s.runningBroker(); err == nil {
				return b.ProposedCommands()
			}
			return 0
		},
		Connect: func(ctx context.Context, user string) (*client.Conn, error) {
			return doors.connect(ctx, access.Principal{User: user}, broker.ProtocolTCP, s.conf.Advertise, client.WithName(broker.ReplayClient))
		},
		Rules: doors.Rules,
		Log:   s.log,
	})
}
