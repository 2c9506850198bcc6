package command

import (
	"cmp"
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the commands with which an operator intervenes in a running queue: in single messages,
// its circuit breaker, a message group, or the share of a tenant.

// Amend applies one action, such as a move or an edit, to some stored messages of a queue. Each item
// names a message, and has its own result.
type Amend struct {
	OpHeader
	Queue    string
	Action   api.AmendAction
	To       string // AmendMove: the queue, or "" for the one that a dead letter came from
	AtMillis int64  // AmendSchedule: when to deliver, by the wall clock; a past time means now
	Reset    bool   // AmendMove: forget attempts, failures and history
	Items    []api.AmendItem
	Record   []byte // AmendEdit: the new record
	// DedupIDs is set by a node if AmendMove or AmendRequeue brings messages into a queue with unique
	// jobs. That queue needs their deduplication IDs, and the state machine cannot read them from records
	// in files (fsm.View.RecordsToIdentify). The client does not send it.
	DedupIDs []byte
	// Priorities is set in the same way if AmendMove brings messages into a queue with priorities above 31. It has
	// one for each item (fsm.View.RecordsToRank). Since version 11.
	Priorities []byte
}

func (*Amend) Kind() Kind { return KindAmend }

// Target returns the queue that AmendMove moves messages to. Without To, that is the queue to which the
// dead-letter queue x.Queue belongs.
func (x *Amend) Target() string {
	return cmp.Or(x.To, strings.TrimSuffix(x.Queue, api.DeadLetterSuffix))
}
func (x *Amend) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	small(f, &x.Action)
	f.text(&x.To)
	f.int(&x.AtMillis)
	f.bool(&x.Reset)
	if f.extended(len(x.Priorities) > 0) {
		f.binary(&x.Priorities)
	}
	for i := range resize(f, &x.Items, 3) { // each of the 3 fields takes at least a byte
		it := &x.Items[i]
		// Place is the message's sequence number in the queue. Index and Position are its ID.
		f.uint(&it.Place)
		f.uint(&it.Index)
		f.uint32(&it.Position)
	}
	// The rest of the command has no length, and the action says what it is.
	switch x.Action {
	case api.AmendEdit:
		f.rest(&x.Record)
	case api.AmendMove, api.AmendRequeue:
		if !f.reads || f.in.Left() > 0 { // a reader leaves DedupIDs nil if there are none
			f.rest(&x.DedupIDs)
		}
	}
}

// Breaker opens or closes a queue's circuit breaker by hand.
type Breaker struct {
	OpHeader
	Queue  string
	Action api.BreakerAction
}

func (*Breaker) Kind() Kind { return KindBreaker }
func (x *Breaker) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	small(f, &x.Action)
}

// GroupResume resumes a message group that was parked after a failure, to wait for an operator.
type GroupResume struct {
	OpHeader
	Queue string
	Group string
}

func (*GroupResume) Kind() Kind { return KindGroupResume }
func (x *GroupResume) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.text(&x.Group)
}

// TenantWeight sets how many messages a tenant of a fair queue gets in a round. The weight 0 counts as 1.
type TenantWeight struct {
	OpHeader
	Queue  string
	Tenant string
	Weight uint32
}

func (*TenantWeight) Kind() Kind { return KindTenantWeight }
func (x *TenantWeight) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.text(&x.Tenant)
	f.uint32(&x.Weight)
}
