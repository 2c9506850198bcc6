package cluster

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/option"
	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Room is how many more bytes a replica may write to its disk.
type Room = snapshot.Room

// Space watches the disk space of a replica: it knows what the replica still has to write, and on a
// leader whether enough other voters have room.
type Space struct {
	g *Group

	anyFull  atomic.Bool // another voter has its disk alarm
	mostFull atomic.Bool // the voters without the alarm are no majority
}

// Space returns the watcher of the group's disk space.
func (g *Group) Space() *Space { return &g.space }

// UnderWay returns the bytes that the replica will write even if no further message is published:
// the bodies that are only in memory, and the next snapshot.
func (s *Space) UnderWay() int64 {
	_, size := s.g.snapshots.Sizes()
	return s.g.fsm.unsaved.Load() + size
}

// OthersFull reports whether this node leads, and needs a voter with a disk alarm for its majority.
// It must then refuse publishes: if that disk were full, not even acks could be committed.
func (s *Space) OthersFull() bool { return s.mostFull.Load() }

const (
	// A leader asks the other voters for their room before publishes at fillRate could have used it
	// up, within these bounds.
	fillRate    = 1 << 30 // bytes a second
	askRoomMin  = 50 * time.Millisecond
	askRoomMax  = time.Second
	askRoomWait = 500 * time.Millisecond
)

// start starts the work for which the group has options.
func (s *Space) start(g *Group) {
	s.g = g
	if g.opts.RoomOf != nil {
		g.loops.Go(s.watchVoters)
	}
}

// watchVoters asks the other voters for their room while this node leads.
func (s *Space) watchVoters() {
	var rooms map[string]int64
	for wait := askRoomMax; chans.Pause(s.g.ctx, wait); {
		var voters []raft.Server
		if s.g.leading() != nil {
			voters = s.g.otherVoters()
		}
		rooms = s.ask(voters, rooms)
		left := slices.Sorted(maps.Values(rooms))
		room := int64(math.MaxInt64) // of the last voter that the majority needs
		if needed := (len(voters) + 1) / 2; needed > 0 && len(left) >= needed {
			room = left[len(left)-needed]
		}
		s.anyFull.Store(len(left) > 0 && left[0] == 0)
		if full := room == 0; s.mostFull.Swap(full) != full {
			s.g.log.Warn("disk alarm of other nodes", "on", full, "room_bytes", rooms)
		}
		if wait = askRoomMax; room > 0 && room < fillRate {
			wait = max(time.Duration(room)*time.Second/fillRate, askRoomMin)
		}
	}
}

// ask returns the room before the alarm of the voters that answer, by node.
func (s *Space) ask(voters []raft.Server, before map[string]int64) map[string]int64 {
	ctx, cancel := context.WithTimeout(s.g.ctx, askRoomWait)
	defer cancel()
	rooms := make(map[string]int64, len(voters))
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, voter := range voters {
		asking.Go(func() {
			node := nodeOf(voter.ID)
			room, answered := s.g.opts.RoomOf(ctx, node)
			if was, known := before[node]; known && was == 0 && room < snapshot.RoomAgain {
				room = 0
			}
			mu.Lock()
			defer mu.Unlock()
			if answered {
				rooms[node] = room
			}
		})
	}
	asking.Wait()
	return rooms
}

// RoomReply answers the request for the room of a node, which has no content.
type RoomReply struct {
	BeforeAlarm int64
}

// serveRoom returns the handler of RequestRoom.
func serveRoom(room func() Room) RequestHandler {
	option.Default(&room, snapshot.UnlimitedRoom)
	return func(context.Context, string, []byte) ([]byte, error) {
		return transport.Marshal(&RoomReply{BeforeAlarm: room().BeforeAlarm}), nil
	}
}

// askRoom implements GroupOptions.RoomOf. A node of an earlier build does not know the request, and
// counts as having room.
func askRoom(p *Peers) func(context.Context, string) (int64, bool) {
	return func(ctx context.Context, node string) (int64, bool) {
		r, err := link.Ask[emptyReply, RoomReply](ctx, p, node, RequestRoom, emptyReply{})
		if errors.Is(err, api.CodeUnsupported) {
			return math.MaxInt64, true
		}
		return r.BeforeAlarm, err == nil
	}
}

// checkDisk returns an error if this node's disk has no room for so many more bytes.
func (g *Group) checkDisk(size uint64) error {
	return checkRoomOf(g.opts.Node, g.opts.Room().BeforeAlarm, size)
}

func checkRoomOf(node string, room int64, size uint64) error {
	switch {
	case room == 0:
		return transport.Errorf(api.CodeTooLarge, "the disk of node %s has no room: it has the disk alarm", node)
	case uint64(room) < size:
		return transport.Errorf(api.CodeTooLarge, "the disk of node %s has no room: %d bytes are needed, and %d are left before the disk alarm",
			node, size, room)
	}
	return nil
}

// checkOtherDisks returns an error if another voter has no room for a backup. A cluster has no leader
// until a majority has the restored state, so it could not be drained either.
func checkOtherDisks(g *Group, size uint64) (err error) {
	if g.opts.RoomOf == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(g.ctx, requestTimeout)
	defer cancel()
	for _, s := range g.otherVoters() {
		if room, answered := g.opts.RoomOf(ctx, nodeOf(s.ID)); answered && err == nil {
			err = checkRoomOf(nodeOf(s.ID), room, size)
		}
	}
	return err
}
