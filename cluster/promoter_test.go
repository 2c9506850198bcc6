package cluster

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"
)

// youngLeader promotes every non-voter, as autopilot does just after an election.
type youngLeader struct{ autopilot.Promoter }

func (youngLeader) CalculatePromotionsAndDemotions(_ *autopilot.Config, s *autopilot.State) (c autopilot.RaftChanges) {
	for id, server := range s.Servers {
		if server.State == autopilot.RaftNonVoter {
			c.Promotions = append(c.Promotions, id)
		}
	}
	return c
}

func TestOnlyStableNodesArePromoted(t *testing.T) {
	server := func(state autopilot.RaftState, healthy time.Duration) *autopilot.ServerState {
		return &autopilot.ServerState{
			State:  state,
			Health: autopilot.ServerHealth{Healthy: true, StableSince: time.Now().Add(-healthy)},
		}
	}
	state := &autopilot.State{Servers: map[raft.ServerID]*autopilot.ServerState{
		"a-00000001": server(autopilot.RaftLeader, time.Minute),
		"b-00000002": server(autopilot.RaftNonVoter, pilotStableFor/2),
		"c-00000003": server(autopilot.RaftNonVoter, 2*pilotStableFor),
	}}
	changes := promoter{youngLeader{}, func(raft.ServerID) bool { return false }}.CalculatePromotionsAndDemotions((&pilot{}).AutopilotConfig(), state)
	if want := []raft.ServerID{"c-00000003"}; !slices.Equal(changes.Promotions, want) {
		t.Errorf("promotions %v, want %v", changes.Promotions, want)
	}
}
