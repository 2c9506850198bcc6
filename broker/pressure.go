package broker

import (
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// sampleEvery is how often the alarms are checked.
const sampleEvery = 500 * time.Millisecond

// alarm is a condition of this node in which the groups that it leads refuse messages.
// Operations that free space are still accepted.
type alarm uint8

const (
	alarmBacklog alarm = iota // a group has too many messages: each needs memory besides its body
	alarmMemory               // the message bodies of a group, or the heap, have reached their limit
	alarmDisk                 // the file system of the data folder is nearly full
	alarmLag                  // a group's state is far behind its log
	alarms
)

// alarmKinds has the name of each alarm, the cause for refused clients, and a description.
var alarmKinds = [alarms]struct {
	name  string
	cause api.Cause
	text  string
}{
	alarmBacklog: {api.ExplainBacklog, api.CauseMemory,
		"the queues have too many messages for the node's memory; let consumers drain them, or raise --memory-limit"},
	alarmMemory: {api.ExplainMemory, api.CauseMemory,
		"the node's memory limit is reached; let consumers drain the queues, or raise --memory-limit"},
	alarmDisk: {api.ExplainDisk, api.CauseDisk, "the disk is nearly full, on the leader or on nodes that it needs for a majority"},
	alarmLag:  {api.ExplainLag, api.CauseLag, "the node's state is far behind its log"},
}

// watchPressure checks the conditions for alarms and warnings regularly.
func (b *Broker) watchPressure() {
	tick := time.NewTicker(sampleEvery)
	defer tick.Stop()
	for n := 0; ; n++ {
		b.sampleHeap()
		if n%int(sampleFilesEvery/sampleEvery) == 0 {
			b.sampleFiles()
		}
		for _, d := range b.dispatchers {
			d.sampleBodies()
			d.sampleBacklog()
			d.sampleLag()
			d.sampleWrites()
			d.sampleMissed(false)
			d.sampleLeases()
		}
		select {
		case <-tick.C:
		case <-b.ctx.Done():
			for _, d := range b.dispatchers {
				d.sampleMissed(true)
			}
			return
		}
	}
}

// sampleHeap checks the memory of the whole process. Bodies are only a part of it: queues,
// sessions and the histories of dead letters also need memory.
func (b *Broker) sampleHeap() {
	if b.o.Heap == nil {
		return
	}
	live, limit := b.o.Heap()
	mark := limit - limit/4
	if is, changed := hold(&b.heapFull, live >= mark, live >= mark-limit/8); changed {
		b.log.Warn("memory alarm", "on", is, "live_bytes", live, "limit_bytes", limit)
	}
}

// hold sets an alarm or warning that begins under one condition and lasts as long as
// another, weaker one holds, so that it does not flicker.
func hold(on *atomic.Bool, begins, lasts bool) (is, changed bool) {
	was := on.Load()
	is = begins || was && lasts
	on.Store(is)
	return is, is != was
}

// The disk is checked again before publishes at fillRate could have reached the alarm.
const (
	fillRate      = 2 << 30 // bytes a second; a message is written to the log and to a body file
	sampleDiskMin = 10 * time.Millisecond
)

// watchDisk checks the free disk space, the more often the closer the alarm is.
func (b *Broker) watchDisk() {
	for b.o.Disk != nil {
		wait := sampleEvery
		if room := b.sampleDisk(); room > 0 && room < fillRate {
			wait = min(max(time.Duration(room)*time.Second/fillRate, sampleDiskMin), sampleEvery)
		}
		select {
		case <-time.After(wait):
		case <-b.ctx.Done():
			return
		}
	}
}

// sampleDisk sets the disk alarm. It returns the bytes that are left before it; 0 during it.
func (b *Broker) sampleDisk() (room uint64) {
	free, low, err := b.o.Disk()
	if err != nil {
		b.log.Warn("the disk's free space is not known", "err", err)
		return 0
	}
	b.metrics.diskFree.Set(float64(free))
	b.metrics.diskLow.Set(float64(low))
	is, changed := hold(&b.diskLow, free < low, free < low+low/8)
	if changed {
		b.log.Warn("disk alarm", "on", is, "free_bytes", free, "low_bytes", low)
	}
	if is {
		return 0
	}
	return free - low + 1
}

// sampleBodies logs when the message bodies of the group reach their limit, and when they
// are well below it again. Messages are refused as soon as the limit is reached, not only
// after this check.
func (d *dispatcher) sampleBodies() {
	bound := d.b.o.MemoryLimit
	if bound == 0 {
		return
	}
	d.mu.Lock()
	bodies := d.bodyBytes
	d.mu.Unlock()
	if is, changed := hold(&d.bodiesFull, bodies >= bound, bodies >= bound-bound/8); changed {
		d.b.log.Warn("memory alarm", "group", d.id, "on", is, "message_bytes", bodies, "limit_bytes", bound)
	}
}

// backlog is the memory that a group's messages take besides their bodies. At the limit the
// leader refuses messages, until an eighth of the limit is free.
type backlog struct {
	bytes int64
	full  bool
}

func (b *backlog) update(bytes, limit int64) {
	b.full = limit > 0 && (bytes >= limit || b.full && bytes >= limit-limit/8)
	b.bytes = bytes
}

// sampleBacklog logs when the leader begins to refuse messages because the group has too many,
// and when that ends.
func (d *dispatcher) sampleBacklog() {
	d.mu.Lock()
	now, is := d.backlog, d.backlog.full && d.mode == modeLead
	d.mu.Unlock()
	if was := d.backlogLogged; is != was {
		d.backlogLogged = is
		d.b.log.Warn("backlog alarm", "group", d.id, "on", is, "message_memory", now.bytes, "limit_bytes", d.b.o.BacklogLimit)
	}
}

func (d *dispatcher) sampleLag() {
	lag, bound := d.group.Lag(), uint64(d.b.o.LagMax)
	if is, changed := hold(&d.lagging, lag > bound, lag > bound/2); changed {
		d.b.log.Warn("log lag alarm", "group", d.id, "on", is, "entries", lag)
	}
}

// hasAlarm reports whether the group has the alarm on this node. The caller holds d.mu.
func (d *dispatcher) hasAlarm(a alarm) bool {
	switch a {
	case alarmMemory:
		return d.b.o.MemoryLimit > 0 && d.bodyBytes >= d.b.o.MemoryLimit || d.b.heapFull.Load()
	case alarmBacklog:
		return d.backlog.full
	case alarmDisk:
		return d.b.diskLow.Load() || d.b.o.OthersFull != nil && d.b.o.OthersFull(d.id)
	case alarmLag:
		return d.lagging.Load()
	}
	return false
}

// Alarms returns the names of a group's alarms on this node: backlog, memory, disk, lag.
func (b *Broker) Alarms(group uint32) []string {
	d := b.dispatchers[group]
	if d == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	var names []string
	for a := range alarms {
		if d.hasAlarm(a) {
			names = append(names, alarmKinds[a].name)
		}
	}
	return names
}

// underAlarm reports whether this node leads and has an alarm, and whether the group has too many
// messages.
func (d *dispatcher) underAlarm() (pressed, backlogFull bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, pressed = d.alarmRefusal()
	return pressed, pressed && d.hasAlarm(alarmBacklog)
}

// alarmRefusal returns the refusal of a command that needs room, if this node leads and has
// an alarm. The caller holds d.mu.
func (d *dispatcher) alarmRefusal() (transport.Result, bool) {
	if d.mode != modeLead {
		return transport.Result{}, false
	}
	for a := range alarms {
		if d.hasAlarm(a) {
			r := refusal(api.CodeBusy, alarmKinds[a].text)
			r.Cause = alarmKinds[a].cause
			return r, true
		}
	}
	return transport.Result{}, false
}

// minWeight is the minimum weight of a message in bytes. The weight of a larger message is
// the size of its record. Because of the minimum, a worker may publish a slightly larger
// message than the small one that it acks. Otherwise most pipelines would stop during an
// alarm, although only their acks can end it. The value is about the memory that a message
// needs beside its record. So a backlog of the smallest messages may grow to a few times
// its size, and one of larger messages does not grow.
const minWeight = 256

// mayNeedRoom reports whether a commit may store messages that weigh more than those that
// it acks. It looks only at their number and size, not at the state.
//
// Only acks count. After an extend or nack the message stays where it is, and a reject
// moves it to a dead-letter queue.
func mayNeedRoom(c *command.Commit) bool { return weightOf(c.Publishes) > minWeight*acksOf(c.Settles) }

// needsRoom reports whether a commit stores more weight than it acks. A commit that does not
// cannot increase the total weight, so it is accepted during an alarm, regardless of the
// size of its messages. For topics, the minimum weight of each subscription is the
// exception: the record is stored once and deleted with its last ack, but each ack counts
// the minimum. needsRoom accepts a commit with lost leases, because the state machine
// refuses it, or already has its result.
//
// If the backlog is full, the number of messages must not grow either, whatever they weigh.
func needsRoom(s *fsm.View, c *command.Commit, backlogFull bool) bool {
	freed, leased := s.AckedBytes(c.Settles, minWeight)
	return leased && (weightOf(c.Publishes) > freed || backlogFull && s.StoresMoreThan(c.Publishes, acksOf(c.Settles)))
}

// commitNeedsRoom reports whether an alarm refuses the commit of a client of this node. The caller
// must not hold d.mu, because an entry may block the state.
func (d *dispatcher) commitNeedsRoom(c *command.Commit) bool {
	needs := mayNeedRoom(c)
	if pressed, backlogFull := d.underAlarm(); backlogFull || pressed && needs {
		d.group.View(func(s *fsm.View) { needs = needsRoom(s, c, backlogFull) })
	}
	return needs
}

// weightOf returns the weight of a commit's messages. A message for a topic counts once.
func weightOf(publishes []command.CommitPublish) (sum uint64) {
	for i := range publishes {
		p := &publishes[i]
		err := transport.EachRecord(p.Records, p.Count, func(r []byte) error {
			sum += max(minWeight, uint64(len(r)))
			return nil
		})
		if err != nil { // checked on arrival; the state machine refuses it
			sum += uint64(len(p.Records))
		}
	}
	return sum
}

func acksOf(settles []api.SettleItem) (acks uint64) {
	for i := range settles {
		if settles[i].Action == api.ActionAck {
			acks++
		}
	}
	return acks
}

// commandNeedsRoom reports whether a forwarded command may need room. encoded includes the
// length of the command. If the command is a commit, it is returned as well, because only
// the state can decide.
func commandNeedsRoom(kind command.Kind, encoded []byte) (*command.Commit, bool) {
	switch kind {
	case command.KindPublish, command.KindRequest:
		return nil, true
	case command.KindCommit:
	default:
		return nil, false
	}
	entry := command.AppendEntryHeader(nil, command.VersionCurrent, command.Clock{}, 1)
	_, commands, err := command.DecodeEntry(append(entry, encoded...))
	if err != nil || len(commands) != 1 {
		return nil, true
	}
	c, ok := commands[0].(*command.Commit)
	return c, !ok || mayNeedRoom(c)
}

// submitNeedsRoom reports for each forwarded command whether it needs room. It returns nil
// if there is no alarm. The caller must not hold d.mu, because an entry may block the
// state.
func (d *dispatcher) submitNeedsRoom(s *transport.PeerSubmit) (all []bool) {
	pressed, backlogFull := d.underAlarm()
	if !pressed {
		return nil
	}
	var commits []*command.Commit // nil for other commands
	c := wire.NewCursor(s.Commands)
	for range int(s.Count) {
		from := c.Offset()
		content := c.Bytes()
		if c.Err() != nil || len(content) == 0 {
			break
		}
		commit, may := commandNeedsRoom(command.Kind(content[0]), s.Commands[from:c.Offset()])
		all, commits = append(all, may), append(commits, commit)
	}
	d.group.View(func(s *fsm.View) {
		for i, commit := range commits {
			if commit != nil && (all[i] || backlogFull) {
				all[i] = needsRoom(s, commit, backlogFull)
			}
		}
	})
	return all
}
