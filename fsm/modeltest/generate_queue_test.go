package modeltest

import (
	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (g *generator) settings(t *rapid.T) api.QueueSettings {
	s := api.QueueSettings{
		MaxMessages:  uint64(choose(t, "max messages", 0, 3, 10)),
		MaxBytes:     uint64(choose(t, "max bytes", 0, 0, 100, 40)),
		FailureLimit: int32(choose(t, "failures", 0, 1, 2, 2, 3, -1)),
		LeaseMs:      uint32(choose(t, "lease", 0, 1000, 2000)),
		DLQMessages:  uint64(choose(t, "dlq messages", 0, 1, 3)),
		DLQBytes:     uint64(choose(t, "dlq bytes", 0, 0, 60)),
	}
	g.retrySettings(t, &s)
	s.TTLMs = uint64(choose(t, "ttl", 0, 0, 0, 2000, 20_000))
	s.ExpiredDead = percent(t, "expired dead") < 50
	s.Overflow = choose(t, "overflow", api.OverflowReject, api.OverflowReject, api.OverflowDropOldest, api.OverflowDropNew)
	s.StarvationGuard = int32(choose(t, "guard", 0, -1, 1, 2, 3))
	s.GroupFailure = choose(t, "group failure", api.GroupBlock, api.GroupPark, api.GroupDead, api.GroupSkip)
	s.GroupBatch = uint32(choose(t, "batch", 0, 1, 2, 2, 3, 5))
	s.Exclusive = percent(t, "exclusive") < 20
	s.Fair = percent(t, "fair") < 40
	if percent(t, "dedup") < 50 {
		s.DedupMs = uint32(choose(t, "window", 1000, 10_000, 60_000))
		s.DedupCapacity = uint32(choose(t, "capacity", 1, 2, 4))
	}
	s.Breaker = percent(t, "breaker") < 50
	if percent(t, "rate") < 20 {
		s.DispatchRate = uint32(choose(t, "rate", 1, 5, 50))
		s.DispatchBurst = uint32(choose(t, "burst", 0, 1, 3))
	}
	if percent(t, "fault") < 8 {
		g.wrongSettings(t, &s)
	}
	return s
}

func (g *generator) retrySettings(t *rapid.T, s *api.QueueSettings) {
	s.Retry = choose(t, "retry", api.RetryExponential, api.RetryFixed, api.RetryLinear, api.RetryImmediate)
	s.RetryBaseMs = uint32(choose(t, "base", 0, 1, 50, 1000))
	s.RetryMaxMs = uint32(choose(t, "max", 0, 1000, 2000))
	s.RetryFactor = uint32(choose(t, "factor", 0, 1, 3))
}

// wrongSettings makes one setting invalid.
func (g *generator) wrongSettings(t *rapid.T, s *api.QueueSettings) {
	mistakes := []func(){
		func() { s.FailureLimit = -2 },
		func() { s.LeaseMs = api.MaxLeaseMillis + 1 },
		func() { s.Overflow = api.OverflowDropNew + 1 },
		func() { s.Retry = api.RetryImmediate + 1 },
		func() { s.RetryMaxMs = api.MaxRetryMillis + 1 },
		func() { s.TTLMs = api.TenYearsMillis + 1 },
		func() { s.GroupFailure = api.GroupSkip + 1 },
		func() { s.GroupBatch = api.MaxGroupBatch + 1 },
		func() { s.StarvationGuard = -2 },
		func() { s.DedupMs, s.DedupCapacity = 1000, 0 },
		func() { s.DedupMs, s.DedupCapacity = 0, 1 },
		func() { s.DedupMs, s.DedupCapacity = 999, 1 },
		func() { s.DedupMs, s.DedupCapacity = 1000, api.MaxDedupCapacity+1 },
	}
	choose(t, "mistake", mistakes...)()
}

func (g *generator) create(t *rapid.T) Command {
	x := &command.QueueCreate{OpHeader: g.header(t), Queue: choose(t, "queue", queues...), Settings: g.settings(t)}
	if percent(t, "wrong") < 5 {
		x.Queue = choose(t, "name", wrong...)
	}
	if q := g.m.queues[x.Queue]; q != nil && percent(t, "same") < 50 {
		x.Settings = q.settings
	}
	x.IfMissing = g.ifMissing(t, &x.OpHeader)
	if g.m.version >= 3 && percent(t, "options") < 30 {
		x.Options = g.options(t)
	}
	if g.jobs {
		x.Options.Rules.Unique, x.Options.Rules.UniqueReplace = g.jobRules(t)
	}
	return Command{Command: x}
}

func (g *generator) ifMissing(t *rapid.T, h *command.OpHeader) bool {
	return h.Connection != 0 && percent(t, "if missing") < 40
}

func (g *generator) update(t *rapid.T) Command {
	x := &command.QueueUpdate{OpHeader: g.header(t), Queue: g.queue(t), Settings: g.settings(t)}
	if q := g.m.queues[x.Queue]; q != nil && q.dlq != nil && percent(t, "narrow") < 40 {
		x.Settings = q.settings
		g.narrow(t, q, &x.Settings)
	}
	if all := g.m.queuesWithSubqueues(); len(all) > 0 && percent(t, "groups") < 30 {
		q := all[percent(t, "lined")*len(all)/100]
		x.Queue, x.Settings = q.name, q.settings
		x.Settings.GroupBatch = q.settings.GroupBatch%3 + 1
		g.reordered = true
	}
	return Command{Command: x}
}

// narrow lowers a limit below the current number of messages, so that the oldest are
// evicted.
func (g *generator) narrow(t *rapid.T, q *queue, s *api.QueueSettings) {
	s.Overflow, s.DLQMessages = api.OverflowDropOldest, uint64(choose(t, "dlq messages", 0, 0, 6))
	if use := q.use(); percent(t, "bytes") < 50 {
		s.MaxMessages, s.MaxBytes = 0, max(50, use.bytes/2)
	} else {
		s.MaxMessages = max(1, use.messages/3)
	}
}

func (g *generator) remove(t *rapid.T) Command {
	careful := percent(t, "careful")
	x := &command.QueueDelete{OpHeader: g.header(t), Queue: g.queue(t), IfEmpty: careful < 60, IfUnused: careful > 30}
	if g.m.version >= 3 {
		x.OnlyReady, x.Force = percent(t, "only ready") < 30, percent(t, "force") < 30
	}
	if g.m.version >= 6 {
		x.IfNoneWaiting = percent(t, "if none waiting") < 50
	}
	return Command{Command: x}
}

func (g *generator) purge(t *rapid.T) Command {
	x := &command.QueuePurge{OpHeader: g.header(t), Queue: g.queue(t)}
	if takes := g.m.takeList(); len(takes) > 0 && percent(t, "taken") < 60 {
		x.Queue, x.Taken = choose(t, "take", takes...).queue.name, true
	}
	x.DedupIDs = g.m.version >= 4 && percent(t, "dedup IDs") < 50
	return Command{Command: x}
}

func (g *generator) pause(t *rapid.T) Command {
	return Command{Command: &command.QueuePause{OpHeader: g.header(t), Queue: g.queue(t), Paused: percent(t, "pause") < 30}}
}
