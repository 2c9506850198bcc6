package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// bodyPlanner runs on a leader before it sends a snapshot. The message bodies of a snapshot are in files,
// and the receiver often has most of their records already. So the planner asks the receiver, and makes a
// plan: a body.Shipment for each file, which says whether the file is sent whole, as a patch of one of the
// receiver's files, or not at all. The receiver needs no session for this, so a new leader can go on where
// another one has stopped.
//
//  1. The receiver names its files, and keeps them all (bodySpaceRequest).
//  2. The leader says which of them may be useful, and estimates the bytes to send. The receiver keeps only
//     those files, and refuses if the bytes do not fit on its disk (bodySpaceRequest). So while a receiver
//     waits for free space, neither node reads a file.
//  3. The receiver verifies each useful file, and lists the IDs and checksums of the intact records
//     (bodyListRequest). The files that were verified for the last plan are skipped (verified.go).
//  4. The leader makes the plan. The receiver keeps the files that it uses, and refuses if the new ones do
//     not fit (bodySpaceRequest).
//
// Index files are sent whole, unless the receiver has them (BodyFilesRequest).
//
// The receiver's disk may be full of messages that are gone, and only the snapshot tells it so. If it
// refuses, but would have enough space afterwards, it gets the snapshot without the bodies of the entries
// after the end of its log. Its compactor then frees the space, and fetches these bodies like those of a
// lost file. They were committed without the receiver, so a majority has them meanwhile.
//
// The nodes compare records, because each begins new files by its own memory and snapshots. Recording these
// boundaries in the log would make the files equal only until one node has shrunk or repaired a file.
type bodyPlanner struct {
	ctx   context.Context
	peers *link.Peers // nil: the receiver cannot be asked
	group uint32
	node  string   // the receiver
	at    position // of the snapshot
	log   *slog.Logger
}

// diskMargin is the space that must stay free after a snapshot with all bodies, if the receiver could also
// take it without the later ones. Writes can fail a little before FreeDisk.BeforeFull is used up.
const diskMargin = 4 << 20

// plan returns how to send the files of a snapshot: those with its bodies, and its index files, which have its lists
// of waiting messages. size is that of the snapshot itself, without any of these files.
func (p bodyPlanner) plan(bodies *body.View, index []*body.Segment, size int64) ([]body.Shipment, error) {
	if p.peers == nil {
		return p.wholeFiles(slices.Concat(bodies.Segments(), index)), nil
	}
	theirs, err := p.prepare(bodySpaceRequest{Bodies: int64(bodies.Stored()), Index: p.at.index, Term: p.at.term}) // step 1, as Bytes is 0
	if err != nil {
		return nil, err
	}
	verified := make(map[string]bool)
	for _, name := range theirs.Verified {
		verified[name] = true
	}
	// theirs.Through is the receiver's last entry if the bodies of later ones may be left out, and otherwise 0.
	// No body may be left out if the receiver does not allow it, or if a backup was restored after its last
	// entry: the snapshot of a restore is not committed before a majority has it.
	if theirs.Through == 0 || RestoreBetween(theirs.Through, p.at.index) {
		return p.planThrough(body.AllEntries, theirs.Names, verified, bodies, index, size)
	}
	// Try with all bodies and a margin first. Leave bodies out only if the receiver refuses for lack of space,
	// which it reports as CodeTooLarge. The margin is at most the size of the bodies, since leaving them out cannot
	// save more than that.
	plan, err := p.planThrough(body.AllEntries, theirs.Names, verified, bodies, index, size+min(int64(bodies.Stored()), diskMargin))
	if !errors.Is(err, api.CodeTooLarge) {
		return plan, err
	}
	plan, err = p.planThrough(theirs.Through, theirs.Names, verified, bodies, index, size)
	if err == nil {
		p.log.Warn("a follower with a full disk gets the snapshot first, and repairs its missing files when it has freed their space", "follower", p.node)
	}
	return plan, err
}

// planThrough does the steps 2 to 4, and leaves out new files with entries after through. theirs has the
// names of the receiver's files. It adds those that can stay as they are to verified.
func (p bodyPlanner) planThrough(through uint64, theirs []string, verified map[string]bool, bodies *body.View, index []*body.Segment, size int64) ([]body.Shipment, error) {
	useful, lacking := bodies.Estimate(theirs, through) // step 2: the receiver's files to keep, and the bytes to send
	keep := slices.Clone(useful)
	for _, g := range index {
		keep = append(keep, g.Name())
	}
	if _, err := p.prepare(bodySpaceRequest{Bytes: uint64(size) + lacking, Keep: keep, Bodies: int64(bodies.Stored())}); err != nil {
		return nil, err
	}
	plan, err := bodies.Plan(p.ctx, useful, verified, through, p.list) // step 3 is in p.list
	if err != nil {
		return nil, err
	}
	plan = append(plan, p.wholeFiles(index)...)
	// Step 4: ask again, now with the exact bytes and files.
	q := bodySpaceRequest{Bytes: uint64(size), Bodies: int64(bodies.Stored()), Index: p.at.index, Term: p.at.term}
	for _, s := range plan {
		if s.Sent == 0 { // nothing is sent, so the receiver must keep what it has under this name
			q.Keep = append(q.Keep, s.Name)
			if !s.Lost {
				q.Verified, verified[s.Name] = append(q.Verified, s.Name), true
			}
			continue
		}
		q.Bytes += uint64(s.Size) // a patch also becomes a file of the full size
		if s.Base != "" {         // the receiver's file to which the patch applies
			q.Keep = append(q.Keep, s.Base)
		}
	}
	_, err = p.prepare(q)
	return plan, err
}

// wholeFiles returns a plan without patches. A file is sent whole, unless the receiver has one with the same name:
// then its Shipment has only the name. If the receiver does not answer, all files are sent.
func (p bodyPlanner) wholeFiles(files []*body.Segment) (plan []body.Shipment) {
	q := BodyFilesRequest{Group: p.group}
	for _, g := range files {
		q.Names = append(q.Names, g.Name())
	}
	var has BodyFilesReply
	if p.peers != nil && len(files) > 0 {
		has, _ = askReceiver[BodyFilesRequest, BodyFilesReply](p, RequestBodyFiles, q)
	}
	slices.Sort(has.Names)
	for _, g := range files {
		if _, found := slices.BinarySearch(has.Names, g.Name()); found {
			plan = append(plan, body.Shipment{Name: g.Name()})
		} else {
			plan = append(plan, g.Whole())
		}
	}
	return plan
}

// askReceiver sends a request to the receiver of the snapshot, and waits a limited time for the reply.
func askReceiver[Q, R any](p bodyPlanner, kind string, q Q) (R, error) {
	ctx, cancel := context.WithTimeout(p.ctx, raftio.StallMax)
	defer cancel()
	return link.Ask[Q, R](ctx, p.peers, p.node, kind, q)
}

// bodySpaceRequest prepares the receiver of a snapshot.
type bodySpaceRequest struct {
	Group uint32
	Bytes uint64   // that must fit on its disk; 0: it keeps all files, and names them
	Keep  []string `body:"required"` // files that the snapshot may need

	Bodies int64 // bytes of all bodies of the snapshot

	Index, Term uint64   // of the snapshot, in the steps 1 and 4
	Verified    []string // in step 4: the receiver's files that stay as they are
}

// prepare sends a bodySpaceRequest to the receiver.
func (p bodyPlanner) prepare(q bodySpaceRequest) (BodyFilesReply, error) {
	q.Group = p.group
	return askReceiver[bodySpaceRequest, BodyFilesReply](p, RequestBodySpace, q)
}

// onBodySpace handles a bodySpaceRequest.
func (v server) onBodySpace(_ context.Context, from string, q bodySpaceRequest) (BodyFilesReply, error) {
	s, err := v.findForLeader(q.Group, from)
	if err != nil {
		return BodyFilesReply{}, err
	}
	files, at := s.files, position{q.Index, q.Term}
	if q.Bytes == 0 { // step 1; the rest of the function is for the steps 2 and 4
		names, err := files.Names()
		files.expect(names...) // keeps them from being removed while the snapshot is expected
		return BodyFilesReply{Names: names, Through: s.opts.NeedsThrough(q.Bodies), Verified: files.verified.validFor(at)}, err
	}
	if q.Term != 0 { // step 4; also if the snapshot is refused below, because the leader will try again
		files.verified.confirm(at, q.Verified)
	}
	files.expectOnly(q.Keep)
	files.wake()                         // starts the removal of the files that nothing needs now
	writes := int64(min(q.Bytes, 1<<62)) // limited, so that it cannot become negative
	if err := cmp.Or(s.checkFreeDisk(writes), s.opts.Admit(writes, q.Bodies)); err != nil {
		v.refusals.Log(slog.LevelError, "", err.Error(), from) // "": the event is not counted in a total
		return BodyFilesReply{}, transport.Errorf(api.CodeTooLarge, "node %s: %v", v.node, err)
	}
	return BodyFilesReply{}, nil
}

// bodyListRequest asks for the intact records of a file.
type bodyListRequest struct {
	Group uint32
	Name  string
	First uint32 `body:"required"` // number of the first record
}

// bodyListReply answers a bodyListRequest with one page of the list (body.ListIntact). Next is the First of
// the request for the next page, or 0 at the end of the file.
type bodyListReply struct {
	List []byte
	Next uint32 `body:"required"`
}

// list asks the receiver for the intact records of one of its files, and returns the pages of the answer.
func (p bodyPlanner) list(name string) (lists [][]byte, _ error) {
	for q := (bodyListRequest{Group: p.group, Name: name}); ; {
		r, err := askReceiver[bodyListRequest, bodyListReply](p, RequestBodyList, q)
		if err != nil {
			return nil, fmt.Errorf("list the records of %s: %w", name, err)
		}
		lists = append(lists, r.List)
		if r.Next == 0 {
			return lists, nil
		}
		if r.Next <= q.First {
			return nil, errors.New("the list of records does not end")
		}
		q.First = r.Next
	}
}

// onBodyList handles a bodyListRequest.
func (v server) onBodyList(_ context.Context, from string, q bodyListRequest) (reply bodyListReply, _ error) {
	s, err := v.findForLeader(q.Group, from)
	if err != nil {
		return reply, err
	}
	s.files.expect() // the transfer goes on, so its files are kept for longer
	if q.First == 0 {
		s.files.verified.begin(q.Name)
	}
	reply.List, reply.Next, err = body.ListIntact(s.files, q.Name, q.First)
	return reply, err
}

// BodyFilesRequest asks which of these files the receiver of a snapshot has already.
type BodyFilesRequest struct {
	Group uint32
	Names []string `body:"required"`
}

// BodyFilesReply answers a BodyFilesRequest or a bodySpaceRequest.
type BodyFilesReply struct {
	Names   []string
	Through uint64 // see Options.NeedsThrough

	Verified []string // files that need not be read again (verified.go)
}

// onBodyFiles handles a BodyFilesRequest.
func (v server) onBodyFiles(_ context.Context, from string, q BodyFilesRequest) (BodyFilesReply, error) {
	s, err := v.findForLeader(q.Group, from)
	if err != nil {
		return BodyFilesReply{}, err
	}
	return BodyFilesReply{Names: s.files.keep(q.Names)}, nil
}

// keep returns which of the files this node has, and keeps them for an incoming snapshot. It verifies only
// index files. The bodyChecker finds the damaged records of other files later.
func (b *Files) keep(names []string) (has []string) {
	for _, name := range names {
		_, err := body.OpenSegment(b, name)
		if err == nil && body.IsIndexFile(name) {
			err = body.CheckIndexFile(b, name)
		}
		if err == nil {
			b.expect(name)
			has = append(has, name)
		}
	}
	return has
}
