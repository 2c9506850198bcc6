package broker

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the broker's part of the operations on histories and replays: decoders, checks of rights, audit
// events, and the room of histories. historyread.go reads their messages.

func decodeKeep(in *intake, payload []byte) (command.Command, error) {
	var m transport.Keep
	if err := m.Decode(payload); err != nil {
		return nil, err
	}
	head, err := in.namedHeader(&m.OpHeader, m.Settings.Source)
	if err == nil {
		err = in.require(api.VersionHistories, "a history")
	}
	return &command.Keep{OpHeader: head, Settings: m.Settings, Room: in.c.b.keepRoom(in.shard)}, err
}

func decodeReplay(in *intake, payload []byte) (command.Command, error) {
	var m transport.Replay
	if err := m.Decode(payload); err != nil {
		return nil, err
	}
	head, err := in.namedHeader(&m.OpHeader, m.Queue, m.Replay.Request.History, m.Replay.Request.As, m.Replay.Owner)
	if err == nil && len(m.Replay.Failure) > api.MaxReplayFailureBytes {
		err = refuse(api.CodeInvalid, "the failure of a replay has at most %d bytes", api.MaxReplayFailureBytes)
	}
	if err == nil {
		err = in.require(api.VersionHistories, "a replay")
	}
	return &command.Replay{OpHeader: head, Queue: m.Queue, Action: m.Action, Replay: m.Replay, Step: m.Step}, err
}

// checkKeep needs manage beside consume, because a history reads every message without taking it from the workers.
func (r rights) checkKeep(x *command.Keep) string {
	source := x.Settings.Source
	return cmp.Or(r.need(source, access.Manage, access.Consume), r.need(source+api.HistorySuffix, access.Declare))
}

// checkReplay checks the rights to start a replay. The state machine checks who may end one.
func (r rights) checkReplay(x *command.Replay) string {
	if x.Action != api.ReplayStart && x.Action != api.ReplayContinue {
		return r.need(x.Queue, access.Any)
	}
	return cmp.Or(r.checkKeptRead(x.Replay.Request.History, &x.Replay.Request), r.need(x.Queue, access.Publish))
}

// checkKeptRead checks the rights to read a history. The selected messages show the bindings of the queue As.
func (r rights) checkKeptRead(history string, request *api.ReplayRequest) string {
	if why := r.needOnHistory(history, access.Consume); why != "" || request.As == "" {
		return why
	}
	return r.need(request.As, access.Any)
}

// needOnHistory is like need, see access.Rules.MayOnHistory. The state machine checks the commands that delete.
func (r rights) needOnHistory(history string, verbs ...access.Verb) string {
	for _, verb := range verbs {
		if !r.rules.MayOnHistory(r.user.Name, verb, history) {
			return cmp.Or(r.need(history, verb), r.need(strings.TrimSuffix(history, api.HistorySuffix), verb))
		}
	}
	return ""
}

// guardHistory marks a browse that the user may send only if its queue is no history, which this node may not know.
func (r rights) guardHistory(q *transport.Query) {
	var m transport.BrowseQuery
	if queue, verbs := browseRights(q); strings.HasSuffix(queue, api.HistorySuffix) && m.Decode(q.Body) == nil && m.Kept == nil {
		m.HistoryDenied = r.needOnHistory(queue, verbs...)
		q.Body = m.AppendTo(nil)
	}
}

// ReplayClient is the name of the connections by which a node runs replays.
const ReplayClient = "replay"

// runsReplays reports whether the connection is one of those. The audit log has the start of a replay, and not each page.
func (c *conn) runsReplays() bool {
	return c.identity.name == ReplayClient && c.protocol == ProtocolTCP && c.t.InProcess()
}

func keepEvent(x *command.Keep) AuditEvent {
	h := &x.Settings
	detail := "for " + duration.Format(time.Duration(min(h.AgeMs, api.TenYearsMillis))*time.Millisecond)
	if !h.Shared {
		detail += fmt.Sprintf(", up to %v on disk and %v in memory", bytesize.Bytes(h.Max.Bytes), bytesize.Bytes(h.Max.Memory))
	}
	return AuditEvent{Op: "keep", Name: h.Source, Detail: detail}
}

func replayEvent(x *command.Replay) AuditEvent {
	e := AuditEvent{Op: "replay " + x.Action.String(), Name: x.Queue}
	if x.Replay.Request.History != "" {
		e.Detail = "from " + x.Replay.Request.History
	}
	return e
}

// historyPart is the part of a node's disk, and of its memory for messages, that the limits of its histories may
// add up to.
const historyPart = 3

// historyRoom returns the room for histories on the smallest replica of a shard, which only its leader knows. Taken
// has the histories of all shards on this node.
func (b *Broker) historyRoom(sh *shard) (room api.HistoryRoom, own api.HistorySize) {
	disk, memory := sh.dispatcher.Rooms()
	space := uint64(disk.Free + disk.Used)
	for _, rep := range b.replicas.all() {
		rep.group.View(func(s fsm.View) {
			limits := s.HistoryLimits()
			room.Taken = room.Taken.Plus(limits)
			if rep.shard == sh {
				own = limits
			} else {
				space += s.Bodies().Bytes()
			}
		})
	}
	room.Max = api.HistorySize{Bytes: space / historyPart, Memory: uint64(memory.Capacity()) / historyPart}
	return room, own
}

// keepRoom returns command.Keep.Room for a shard.
func (b *Broker) keepRoom(sh *shard) api.HistorySize {
	room, own := b.historyRoom(sh)
	return room.Max.Less(room.Taken.Less(own))
}

// HistoryLimits has the histories of a shard that this node leads, and the room for them.
type HistoryLimits struct {
	Histories []api.QueueInfo
	Room      api.HistoryRoom
}

// HistoryLimits returns the shards that this node leads, and that have histories.
func (b *Broker) HistoryLimits() (all []HistoryLimits) {
	for _, rep := range b.replicas.all() {
		var l HistoryLimits
		if rep.leads() {
			rep.group.View(func(s fsm.View) { l.Histories, _ = s.Histories("", "", api.MaxHistories) })
		}
		if len(l.Histories) > 0 {
			l.Room, _ = b.historyRoom(rep.shard)
			all = append(all, l)
		}
	}
	return all
}

// RunningReplays returns the replays of the shards that this node leads.
func (b *Broker) RunningReplays() (all []fsm.RunningReplay) {
	for _, rep := range b.replicas.all() {
		if rep.leads() {
			rep.group.View(func(s fsm.View) { all = append(all, s.RunningReplays()...) })
		}
	}
	return all
}

// ProposedCommands returns how many commands this node has proposed as the leader of its shards.
func (b *Broker) ProposedCommands() (n int64) {
	for _, rep := range b.replicas.all() {
		n += rep.group.proposed.Load()
	}
	return n
}
