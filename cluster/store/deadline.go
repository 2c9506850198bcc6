package store

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// A disk that hangs would stop a leader's log but not its heartbeats, so no other leader would be elected.
// And after a failed write, nobody knows what the disk has. Two types deal with that:
//
//   - A guard runs calls to the disk with a deadline. Snapshots and reads of body files have no guard.
//   - A poison is the failure state that all guards of a store share. The first hang or fatal error
//     "poisons" the store: every later call fails, and the node is told to exit.
//
// deadlineLog and deadlineStable send each method of raft's stores through a guard.
//
// Raft panics if it cannot store a term or read a committed entry. It never gets these two errors: the replica
// stops instead, so the process ends in order.

// guard calls a library in its own goroutines and gives up when a call exceeds the
// deadline. A goroutine in a hung system call cannot be stopped: it stays behind, and
// the caller gets an error.
type guard struct {
	poison   *poison
	deadline time.Duration
	fatal    func(error) bool // reports whether an error poisons the store

	jobs chan *job     // unbuffered, so a job that was sent has a worker
	stop chan struct{} // closed by close, once
	once sync.Once
	wg   sync.WaitGroup
}

type job struct {
	run  func() error
	done chan error // buffered, so that a late worker never blocks
}

// newWriteGuard has one worker, so that writes keep their order. Every error is fatal, except that
// of a write which has changed nothing (ErrNoSpace).
func newWriteGuard(p *poison, deadline time.Duration) *guard {
	return newGuard(p, deadline, 1, func(err error) bool { return !errors.Is(err, ErrNoSpace) })
}

// newReadGuard treats only errors of the system as fatal. Damaged content is left to the caller (checksumLog).
func newReadGuard(p *poison, deadline time.Duration) *guard {
	return newGuard(p, deadline, readWorkers, isIO)
}

// readWorkers is the number of concurrent reads. With more than one, a follower that
// catches up does not wait for each fsync of the log.
const readWorkers = 4

func newGuard(p *poison, deadline time.Duration, workers int, fatal func(error) bool) *guard {
	g := &guard{poison: p, deadline: deadline, fatal: fatal, jobs: make(chan *job), stop: make(chan struct{})}
	for range workers {
		g.wg.Go(g.work)
	}
	return g
}

func (g *guard) work() {
	for {
		select {
		case j := <-g.jobs:
			j.done <- safely(j.run)
		case <-g.stop:
			return
		}
	}
}

// do calls run. If do returns an error, run may still be running, so run must write
// only to variables that the caller then no longer uses.
func (g *guard) do(op string, run func() error) error {
	if err := g.poison.Err(); err != nil {
		return err
	}
	start := time.Now()
	step := time.NewTimer(g.deadline / deadlineSteps)
	defer step.Stop()
	j := &job{run: run, done: make(chan error, 1)}
	jobs := g.jobs
	for steps := 0; steps < deadlineSteps; {
		select {
		case jobs <- j:
			jobs = nil // a worker has the job, so this case is disabled
		case err := <-j.done:
			return g.checkResult(op, err)
		case <-g.stopped(jobs):
			return ErrClosed
		case <-g.poison.done:
			return g.poison.Err()
		case <-step.C:
			steps++
			step.Reset(g.deadline / deadlineSteps)
		}
	}
	return g.hung(op, start)
}

// deadlineSteps is the number of steps in a deadline. If the process or the machine was
// paused, only one step ends late, so a pause is not mistaken for a hung disk.
const deadlineSteps = 8

// stopped returns the channel that ends the wait for a worker. Once a worker has
// accepted the call, do waits for its result.
func (g *guard) stopped(jobs chan<- *job) <-chan struct{} {
	if jobs == nil {
		return nil
	}
	return g.stop
}

// hung poisons the store after a call has exceeded the deadline, and returns the error for that call.
func (g *guard) hung(op string, start time.Time) error {
	took := time.Since(start)
	g.poison.hang(op, took)
	return fmt.Errorf("%s after %v: %w", op, took, ErrHung)
}

// checkResult returns the error of a finished call, and poisons the store if that error is fatal.
func (g *guard) checkResult(op string, err error) error {
	if err == nil || errors.Is(err, raft.ErrLogNotFound) || errors.Is(err, ErrNotFound) {
		return err // unwrapped: raft compares these with ==
	}
	if g.fatal(err) {
		err = fmt.Errorf("%s: %w", op, err)
		g.poison.Fail(err)
	}
	return err
}

// close stops the workers. It returns ErrHung if a worker is still in a call after the
// deadline.
func (g *guard) close() error {
	g.once.Do(func() { close(g.stop) })
	back := make(chan struct{})
	go func() {
		g.wg.Wait()
		close(back)
	}()
	timer := time.NewTimer(g.deadline)
	defer timer.Stop()
	select {
	case <-back:
		return nil
	case <-timer.C:
		return fmt.Errorf("close: %w", ErrHung)
	}
}

// errPanic means that a library panicked, usually because of damaged data.
var errPanic = errors.New("panic in the store")

// safely calls run and converts a panic to an error. The storage libraries panic on damaged
// data, and bbolt causes a memory fault when the disk cannot read a mapped page.
func safely(run func() error) (err error) {
	// The inner call makes a memory fault a panic now. The deferred one restores the earlier setting.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		r := recover()
		if r == nil {
			return
		}
		if fault, ok := r.(interface{ Addr() uintptr }); ok { // a memory fault: an error of the disk, and no damage
			err = fmt.Errorf("%w at %#x", errFault, fault.Addr())
			return
		}
		if bug, ok := r.(runtime.Error); ok {
			err = fmt.Errorf("%w: %w", errPanic, bug)
			return
		}
		err = fmt.Errorf("%w: %v", errPanic, r)
	}()
	return run()
}

// deadlineLog is a log store whose calls have a deadline.
type deadlineLog struct {
	next          raft.LogStore
	reads, writes *guard
}

// call returns the result of f, or an error if f exceeds the deadline.
func call[T any](g *guard, op string, f func() (T, error)) (result T, err error) {
	got := make(chan T, 1) // not result: f may still be running after an error
	err = g.do(op, func() error {
		v, err := f()
		got <- v
		return err
	})
	if err == nil {
		result = <-got
	}
	return result, err
}

func (d *deadlineLog) FirstIndex() (uint64, error) {
	return call(d.reads, "first index", d.next.FirstIndex)
}

func (d *deadlineLog) LastIndex() (uint64, error) {
	return call(d.reads, "last index", d.next.LastIndex)
}

func (d *deadlineLog) GetLog(index uint64, log *raft.Log) error {
	entry, err := call(d.reads, "get log", func() (entry raft.Log, err error) {
		err = d.next.GetLog(index, &entry)
		return entry, err
	})
	if err == nil {
		*log = entry
	}
	return err
}

func (d *deadlineLog) StoreLog(log *raft.Log) error { return d.StoreLogs([]*raft.Log{log}) }

func (d *deadlineLog) StoreLogs(logs []*raft.Log) error {
	return d.writes.do("store logs", func() error { return d.next.StoreLogs(logs) })
}

func (d *deadlineLog) DeleteRange(min, max uint64) error {
	return d.writes.do("delete range", func() error { return d.next.DeleteRange(min, max) })
}

// IsMonotonic returns the property of the wrapped store, because raft asks the outer
// one.
func (d *deadlineLog) IsMonotonic() bool { return isMonotonic(d.next) }

func isMonotonic(l raft.LogStore) bool {
	m, ok := l.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

// deadlineStable is a stable store whose calls have a deadline.
type deadlineStable struct {
	next   raft.StableStore
	reads  *guard
	writes *guard
}

func (d *deadlineStable) Set(key, val []byte) error {
	return d.writes.do("set", func() error { return d.next.Set(key, val) })
}

func (d *deadlineStable) SetUint64(key []byte, val uint64) error {
	return d.writes.do("set", func() error { return d.next.SetUint64(key, val) })
}

func (d *deadlineStable) Get(key []byte) ([]byte, error) {
	return call(d.reads, "get", func() ([]byte, error) { return d.next.Get(key) })
}

func (d *deadlineStable) GetUint64(key []byte) (uint64, error) {
	return call(d.reads, "get", func() (uint64, error) { return d.next.GetUint64(key) })
}

// poison stores the first failure of a store and stops all later calls. After a failed
// fsync, the kernel may have dropped the dirty pages, and a repeated fsync succeeds
// without them. After a hang, the write may still happen later. In both cases, the
// content of the disk is unknown until a restart reads it.
type poison struct {
	onHang  func(op string, took time.Duration) // Options.OnHang
	onFatal func(err error)                     // Options.OnFatal
	logger  *slog.Logger

	// armed is set when Open has succeeded. Until then onHang and onFatal are not called, because Open itself
	// returns the failure.
	armed atomic.Bool

	once  sync.Once
	done  chan struct{}
	cause error // written before done is closed
}

func newPoison(o Options) *poison {
	return &poison{onHang: o.OnHang, onFatal: o.OnFatal, logger: o.Logger, done: make(chan struct{})}
}

// Done implements Failures.
func (p *poison) Done() <-chan struct{} { return p.done }

// Err implements Failures. It returns nil while the store can be used.
func (p *poison) Err() error {
	select {
	case <-p.done:
		return fmt.Errorf("%w: %w", ErrPoisoned, p.cause)
	default:
		return nil
	}
}

// Fail implements Failures. It poisons the store.
func (p *poison) Fail(err error) {
	p.once.Do(func() {
		p.cause = err
		close(p.done)
		p.logger.Error("disk error: the store is closed until a restart", "error", err)
		if p.armed.Load() {
			p.onFatal(err)
		}
	})
}

// hang poisons the store because a call has not returned.
func (p *poison) hang(op string, took time.Duration) {
	p.once.Do(func() {
		p.cause = fmt.Errorf("%s after %v: %w", op, took, ErrHung)
		close(p.done)
		p.logger.Error("disk does not respond: the store is closed until a restart", "op", op, "took", took)
		if p.armed.Load() {
			p.onHang(op, took)
		}
	})
}
