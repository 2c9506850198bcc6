package broker

import (
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Deduplication IDs outlive their messages, so they can fill the memory while all queues are empty. This file has
// the advice for their owner.

var waitForIDs = api.Remedy{Text: "Wait until IDs expire, or raise --memory-limit on all nodes. " +
	"A plain purge keeps the IDs, and a shorter window applies only to new ones."}

// purgedPart is the least part of a shard's IDs for which a purge is offered. A smaller one would cost messages, and
// hardly free any memory.
const purgedPart = 4

func hasManyOfTheIDs(s fsm.View, queue *api.QueueInfo) bool {
	return queue.DedupIDs*fsm.IDBytes >= s.IDMemory()/purgedPart
}

func (r *heldReport) idRemedies() []api.Remedy {
	if !r.manyIDs {
		return []api.Remedy{waitForIDs}
	}
	return []api.Remedy{waitForIDs,
		r.offer("Or give up its IDs and its messages.", remedy.Ferry("queue purge", r.queue.Name).Flag("--dedup-ids"), "")}
}

// noteIDs notes how near the IDs of a queue are to holding it.
func noteIDs(all *limit.Uses, sh *shard, queue string, ids int64, memory budget.Room) {
	const advice = "its deduplication IDs take that memory, so shorten its dedup-window, or raise --memory-limit"
	if ids > 0 && limit.Note(all, limit.BacklogMemory, ids, sh.dispatcher.IDsHeldAt(ids, memory), queue) {
		all[limit.BacklogMemory].Remedy, all[limit.BacklogMemory].LoggedRemedy = advice, advice
	}
}

var waitForTopicIDs = api.Remedy{Text: "Its IDs expire after five minutes. Publish more slowly, or raise --memory-limit on all nodes."}

// noteTopicIDs is like noteIDs, for the FIFO topic of SNS with the most IDs.
func noteTopicIDs(all *limit.Uses, s fsm.View, sh *shard, memory budget.Room) {
	const advice = "it is a FIFO topic of SNS whose deduplication IDs take that memory, so raise --memory-limit"
	t := s.LargestFIFOTopic()
	if ids := int64(t.IDs) * fsm.IDBytes; ids > 0 && limit.Note(all, limit.BacklogMemory, ids, sh.dispatcher.IDsHeldAt(ids, memory), t.Name) {
		all[limit.BacklogMemory].Remedy, all[limit.BacklogMemory].LoggedRemedy = advice, advice
	}
}

// heldTopic describes a FIFO topic of SNS that is held for its IDs.
func heldTopic(h dispatch.HeldQueue) api.HeldQueue {
	detail := "Its " + api.Count(h.Backlog.IDs/fsm.IDBytes, "deduplication ID") + " are too many for the memory that is left."
	return api.HeldQueue{Name: h.Name, Topic: true, SNS: true, Cause: h.Cause, Remedies: []api.Remedy{waitForTopicIDs}, Detail: detail, PublicDetail: detail}
}

// withIDOwner puts the largest owner of IDs before the held queues, if IDs have raised the memory alarm. No hold
// prevents that if they belong to native topics, or to many queues.
func withIDOwner(held []api.HeldQueue, sh *shard) []api.HeldQueue {
	owner, memory := sh.dispatcher.IDsBehindAlarm()
	if memory == 0 {
		return held
	}
	h := api.HeldQueue{Name: owner.Name, Topic: owner.Topic, SNS: owner.SNS, Cause: api.CauseMemory, Remedies: []api.Remedy{waitForIDs},
		Detail: fmt.Sprintf("It has %s, the most in its shard. All IDs there take about %s of memory.",
			api.Count(owner.IDs, "deduplication ID"), bytesize.Bytes(memory).Rounded())}
	h.PublicDetail = h.Detail
	if owner.SNS {
		h.Remedies = []api.Remedy{waitForTopicIDs}
	}
	if !owner.Topic {
		var r heldReport
		var exists bool
		sh.group.View(func(s fsm.View) {
			r.queue, exists = s.Queue(owner.Name)
			r.manyIDs = hasManyOfTheIDs(s, &r.queue)
		})
		if !exists {
			return held
		}
		h.AMQPName, h.Remedies = r.queue.AMQPName, r.idRemedies()
	}
	held = slices.DeleteFunc(held, func(x api.HeldQueue) bool { return x.Name == h.Name && x.Topic == h.Topic })
	return slices.Insert(held[:min(len(held), heldListed-1)], 0, h)
}
