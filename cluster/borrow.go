package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/controller"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// A recovery rebuilds a shard that has lost its majority, from the copies that its stopped replicas have
// left. The newest copy may have damaged records (stored messages) that are intact in another copy. So the
// node that recovers the shard, the founder of its next generation, borrows them: it sends a Loan to the
// other nodes, which lend the records from their copies.
//
// Every recovery uses all copies of its shard:
//
//  1. The state comes from the newest copy in which it can be read.
//  2. A record that is damaged there is borrowed from another copy. Its message is given up only when every
//     copy has answered that it lacks the record. Only an operator gives up a silent node.
//  3. The copies stay until the new generation is open. A node's copy is called its source (source.go).
//
// A message's ID has the index of its entry, and an uncommitted entry may have another message under the
// same ID. So a copy lends from its log only up to the index that both copies share (sharedWith).
//
// The founder waits for a silent node even in a memory shard, because that node would delete the last intact
// copy on its return.

// Loan asks another copy for the records of messages.
type Loan struct {
	Generation uint64    // of the copy that asks
	Terms      []TermEnd // of that copy, from its snapshot on
	IDs        []body.ID `body:"required"`
}

// TermEnd is the last entry that a copy has of a term.
type TermEnd struct {
	Term  uint64
	Index uint64 `body:"required"`
}

// Lenders passes the answer of each other copy to take, until that returns true. An answer is as
// for StoppedReplica.Lend. It returns an error if it could not ask all copies.
type Lenders func(q Loan, take func(records [][]byte) (enough bool)) error

// errBorrow means that a recovery has ended because another copy did not answer. It can be repeated.
var errBorrow = errors.New("damaged messages could not be read from the other copies")

const (
	loanIDsMax   = 4096    // IDs of a Loan that are looked up
	loanBytesMax = 1 << 20 // an answer ends with the record that reaches this size
	askAgainIn   = 200 * time.Millisecond
)

// borrow asks the other copies for records. The result may be shorter than ids: records[i] belongs to
// ids[i], and is nil if no copy has sent it. borrow stops asking as soon as it has the first record. So
// only a nil in records[0] means that all copies were asked.
func (r *StoppedReplica) borrow(ids []body.ID) ([][]byte, error) {
	ids = ids[:min(len(ids), loanIDsMax)]
	records := make([][]byte, len(ids))
	if r.lenders == nil {
		return records, nil
	}
	err := r.lenders(Loan{r.generation, r.terms, ids}, func(got [][]byte) bool {
		if len(got) == 0 {
			return false
		}
		// An answer may cover only the first IDs (loanBytesMax). The result is cut to the shortest answer, so that
		// each copy that was asked has answered for every ID in it.
		records = records[:min(len(records), len(got))]
		for i := range records {
			// own is what this state knows of the damaged record. The borrowed record must match it, and be intact.
			if own, err := r.State.Bodies().Copy(ids[i]); err == nil && own.Fits(got[i]) && record.Check(got[i]) == nil {
				records[i] = got[i]
			}
		}
		return records[0] != nil
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errBorrow, err)
	}
	return records, nil
}

// findLost returns the IDs of the damaged records that no other copy has. It does not keep the records that
// it gets, because they may not fit in memory: they are borrowed again when their file is written.
func (r *StoppedReplica) findLost(damaged []body.ID) (lost []body.ID, _ error) {
	for len(damaged) > 0 {
		records, err := r.borrow(damaged)
		if err != nil {
			return nil, err
		}
		// Each record stands for damaged[0], which is removed at the end of its turn.
		for _, data := range records {
			if data == nil && records[0] != nil {
				break // a copy that was not asked may have it
			}
			if data == nil {
				lost = append(lost, damaged[0])
			} else {
				r.Borrowed++
			}
			damaged = damaged[1:]
		}
	}
	return lost, nil
}

// fetch implements snapshot.Options.Fetch.
func (r *StoppedReplica) fetch(ids []body.ID) ([][]byte, error) {
	records, err := r.borrow(ids)
	if err == nil && records[0] == nil {
		return nil, errBorrow // no copy has sent the first record
	}
	return records, err
}

// OnlyBodies returns a copy whose state cannot be read. It only lends from files, which may be nil.
func OnlyBodies(group uint32, files body.Files) *StoppedReplica {
	return &StoppedReplica{State: fsm.New(group), files: body.NewFinder(files)}
}

// Lend returns the verified records of the first IDs of a loan, with nil for those that this copy
// lacks. An empty result means that it has none.
func (r *StoppedReplica) Lend(q Loan) (records [][]byte, _ error) {
	shared, related := r.sharedWith(q)
	for i, size := 0, 0; related && i < min(len(q.IDs), loanIDsMax) && size < loanBytesMax; i++ {
		data, err := r.files.Find(q.IDs[i]) // files have only committed entries
		// If no file has the record, the state may have it from the log. That counts only up to the shared index.
		if ref, missing := r.State.Bodies().Copy(q.IDs[i]); data == nil && err == nil && missing == nil && q.IDs[i].Index <= shared {
			data, err = ref.LoadOwn()
		}
		if err != nil && !errors.Is(err, body.ErrSegment) { // a record that is damaged here too is only lacking
			return nil, err
		}
		records, size = append(records, data), size+len(data)
	}
	return records, nil
}

// sharedWith returns the index up to which both copies are known to have the same entries. After it,
// this log may have entries that were never committed, with other messages under the same IDs.
// related is false if only one of the copies has a restored backup, which shows as a huge gap between their
// indexes. The same ID then means different messages in them, even in the files.
func (r *StoppedReplica) sharedWith(q Loan) (index uint64, related bool) {
	// Terms can be compared only within one generation. Otherwise only the snapshot is known to be committed.
	if r.generation != q.Generation || len(r.terms) == 0 || len(q.Terms) == 0 {
		return r.committed, true
	}
	index = r.committed
	// A term has one leader. So two logs with entries of the same term are equal up to the earlier of the two ends.
	for _, own := range r.terms {
		if i := slices.IndexFunc(q.Terms, func(t TermEnd) bool { return t.Term == own.Term }); i >= 0 {
			index = max(index, min(own.Index, q.Terms[i].Index))
		}
	}
	return index, !snapshot.RestoreBetween(r.LastIndex, q.Terms[0].Index)
}

// LoanRequest is the request of a founder to another node of its shard.
type LoanRequest struct {
	Group    uint32
	Founding uint64 // the generation
	Loan     Loan   `body:"required"`
}

// LoanReply answers a LoanRequest.
type LoanReply struct {
	Records [][]byte `body:"required"`
}

// founding returns the shard while a generation is its newest one, and has no leader yet. Otherwise
// it returns nil.
func (sup *supervisor) founding(generation uint64) *layout.Shard {
	s := sup.node.catalog.Layout().Shard(sup.group)
	if _, led := sup.node.catalog.Lead(sup.group); led || s == nil || s.Generation != generation || !s.IsFounding() {
		return nil
	}
	return s
}

// otherNodes returns the lenders for the founder of a generation. They wait for a silent node as
// long as the shard lists it.
func (sup *supervisor) otherNodes(ctx context.Context, generation uint64) Lenders {
	n, lastLender := sup.node, ""
	return func(q Loan, take func([][]byte) bool) error {
		// answered has the nodes that need not be asked again. Survivors returns the other nodes of the layout.
		answered := []string{n.opts.Name}
		for s := sup.founding(generation); s != nil; s = sup.founding(generation) {
			left := controller.Survivors(n.catalog.Layout(), answered)
			left = slices.DeleteFunc(left, func(node string) bool { return !s.Lists(node) })
			if i := slices.Index(left, lastLender); i > 0 { // ask it first, so that a frozen node delays no further loan
				left[0], left[i] = left[i], left[0]
			}
			var silent error // of the nodes that have not answered in this round
			for _, node := range left {
				asking, cancel := context.WithTimeout(ctx, snapshot.FetchTimeout)
				reply, err := link.Ask[LoanRequest, LoanReply](asking, n.peers, node, RequestLoan, LoanRequest{sup.group, generation, q})
				cancel()
				switch {
				case err != nil:
					silent = errors.Join(silent, fmt.Errorf("node %s: %w", node, err))
				case take(reply.Records):
					lastLender = node
					return nil
				default:
					answered = append(answered, node)
				}
			}
			if silent == nil {
				return nil
			}
			sup.warnOfSilence(s, silent)
			if !chans.Pause(ctx, askAgainIn) {
				return ctx.Err()
			}
		}
		return errors.New("another generation has begun")
	}
}

// warnOfSilence logs the nodes for which a recovery waits, and the command that gives them up.
func (sup *supervisor) warnOfSilence(s *layout.Shard, silent error) {
	giveUp := remedy.Ferry("shard recover", s.Name)
	if sup.group == mainGroup {
		giveUp = remedy.Ferry("cluster recover")
	}
	sup.warnings.warn("a recovery waits for nodes that may have intact copies of damaged messages: start them with this release, or name them as lost",
		"shard", s.Name, "error", silent, "to_give_up", giveUp.Flag("--lost", "NODE").String(), "loss", giveUp.Loss())
}

// loanCall is a LoanRequest on its way to the supervisor, which owns the source.
type loanCall struct {
	LoanRequest
	records [][]byte
	done    chan error // capacity 1
}

var errCannotLendYet = transport.Errorf(api.CodeBusy, "it has not read its copy for this recovery yet")

// onLoan handles a LoanRequest: it passes the request to the supervisor of the shard, and waits for its answer.
func (n *Node) onLoan(ctx context.Context, _ string, q LoanRequest) (LoanReply, error) {
	sup := n.replicas.supervisor(q.Group)
	if sup == nil {
		return LoanReply{}, errCannotLendYet
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	call := &loanCall{LoanRequest: q, done: make(chan error, 1)}
	for loans := sup.loans; ; loans = nil { // after the call is sent, only wait for its answer
		select {
		case loans <- call:
		case err := <-call.done:
			return LoanReply{call.records}, err
		case <-ctx.Done():
			return LoanReply{}, errCannotLendYet
		}
	}
}

// lend answers call, and all further calls of the founder until its generation has a leader. So the source
// is read only once. followed is the shard in the layout on which the supervisor has last acted.
func (sup *supervisor) lend(ctx context.Context, followed *layout.Shard, call *loanCall) {
	generation, r := call.Founding, sup.set.get(sup.group)
	// "Not yet" makes the founder ask again, whereas an empty answer could make it give up messages. So this node
	// lends only when the supervisor has acted on this founding, and its old replica has become the source.
	// sup.unread means that a temporary error has kept it from reading the source.
	knowsFounding := followed != nil && followed.Generation == generation && sup.founding(generation) != nil
	hasOtherReplica := r != nil && r.generation != generation // it has not become the source yet
	if !knowsFounding || sup.unread || hasOtherReplica {
		call.done <- errCannotLendYet
		return
	}
	own, done, err := sup.openToLend(ctx, followed)
	if err != nil {
		call.done <- err
		return
	}
	defer done()
	for ctx.Err() == nil {
		if call != nil {
			call.records, err = own.Lend(call.Loan)
			call.done <- err
		}
		// Get the channel before the check, so that no change of the layout is missed.
		changed := sup.node.catalog.Changed()
		call = nil
		if sup.founding(generation) == nil {
			return
		}
		select {
		case call = <-sup.loans:
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// openToLend returns this node's copy, and the function that closes it. If the state of the copy is
// damaged, its files with bodies may still be intact, so the copy lends from those. If the source cannot be
// opened at all, it uses the files of the new, empty replica, which may have taken them over from the
// stores that it has replaced.
func (sup *supervisor) openToLend(ctx context.Context, s *layout.Shard) (own *StoppedReplica, done func(), _ error) {
	stores, err := sup.openSource()
	done = func() { _ = stores.close() } // nothing was written
	if err == nil {
		own, err = readState(ctx, sup.group, stores.Stores, sup.node.log, nil) // nil: a lender does not borrow
	} else if r := sup.set.get(sup.group); r != nil {
		stores = GroupStores{Stores: r.stores.Stores} // without Close: the replica still uses them
	}
	switch {
	case isTemporary(err), ctx.Err() != nil: // the copy may be intact, so the founder must ask again
		done()
		return nil, nil, errors.Join(err, ctx.Err())
	case err != nil:
		own = OnlyBodies(sup.group, stores.Bodies)
	case own.generation < max(s.Created, s.Opened):
		// The copy is older than the shard, or than its last open generation. The same IDs may mean other messages
		// in it, so it lends nothing.
		own = OnlyBodies(sup.group, nil)
	}
	return own, done, nil
}
