package definitions

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/errtext"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Apply makes a cluster match a document, in three steps:
//
//  1. checked finds the mistakes that need no cluster.
//  2. newPlan (plan.go) compares the document with the cluster, and returns the changes as tasks. They
//     are sorted into phases, so that a topic is created before its subscriptions, for example.
//  3. run makes the changes, one phase after the other. The tasks of a phase run in parallel, and the
//     steps (operations) of a task in order.
//
// Nothing is changed before the third step. That step is no transaction, so the Result says how far
// each change has come.

// Options are the options of Apply.
type Options struct {
	DryRun bool // only return the changes; the user needs no right to make them
	// Prune deletes the definitions that the document lacks. It is refused for a document whose lists
	// are all nil, as they are for an empty file.
	Prune  bool
	Force  bool   // with Prune, also delete queues and histories that have messages, dead letters or consumers
	Prefix string // in place of Document.Prefix, which must be empty or the same

	OnlyMissing bool // only create: a definition that the cluster has is neither compared nor changed
	Strict      bool // each entry of Document.LeftOut is a mistake
	// Users also adds the users of a file of RabbitMQ's, with their passwords and permissions. It changes
	// no existing user, and needs the right admin, also in a dry run.
	Users bool
	// UpdateUsers is like Users, and also gives existing users the passwords and permissions of the file. It
	// needs Force to remove the last administrator, or to take a right from a user without which one of the user's
	// subscriptions, or the like, would stop. Bindings, alternates and dead-letter
	// exchanges keep working.
	UpdateUsers bool
}

// Result has the changes of Apply, in the order in which they are begun.
type Result struct {
	Changes []Change `json:"changes"`
	Notes   []string `json:"notes"` // those of the document, and warnings
	Losses  []string `json:"-"`     // the notes about updates that may delete messages

	LeftOut int `json:"left_out,omitempty"` // the length of Document.LeftOut
	// Narrower counts the users that get fewer rights than in RabbitMQ. Notes names them.
	Narrower int `json:"narrower,omitempty"`
}

// Change is the creation, update or deletion of one definition.
type Change struct {
	Action Action `json:"action"`
	Kind   string `json:"kind"` // shard, vhost, policy, queue, topic, subscription, exchange, binding, schedule or history
	// Name is for people. That of a binding or schedule has all that identifies it: "nightly to reports".
	Name        string       `json:"name"`
	Differences []Difference `json:"differences,omitempty"`
	Outcome     Outcome      `json:"outcome"`
	Error       string       `json:"error,omitempty"` // why it is neither Planned nor Done
}

// Difference is a value that a change sets. From and To are for people, and empty if there is no value.
type Difference struct {
	Key  string `json:"key"` // as in the file; an entry is named like "labels.team"
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
}

// Action says what a change does.
type Action string

// The actions.
const (
	Create Action = "create"
	Update Action = "update"
	Delete Action = "delete"
)

// Outcome says how far a change has come.
type Outcome string

// The outcomes.
const (
	Planned Outcome = "planned" // it was not begun
	Done    Outcome = "done"
	Failed  Outcome = "failed"  // it has changed nothing
	Partial Outcome = "partial" // it needs several operations, and only the first ones were made
	Unknown Outcome = "unknown" // it may or may not have been made
)

// Apply makes a cluster match a document. A setting that the document leaves out gets its default.
// If nothing differs, Apply only reads.
//
// It first checks the document, and all changes against the cluster and the user's rights. If that
// finds mistakes, the error is an *Error, and nothing is changed.
//
// The changes are no transaction. After one has failed, Apply begins no further one, and returns that
// error with a Result that has the outcome of each. Call it again to continue. The error Is
// client.ErrUnknownOutcome if the cluster became unavailable after some changes.
func Apply(ctx context.Context, conn *client.Conn, d *Document, o Options) (Result, error) {
	// The lists are empty and not nil, so that JSON shows them as [].
	result := Result{Changes: []Change{}, Notes: append([]string{}, d.Notes...), LeftOut: len(d.LeftOut)}
	d, err := checked(d, o)
	if err != nil {
		return result, err
	}
	// A file from RabbitMQ or ElasticMQ can give a blank document without being empty.
	isEmptyFile := d.Blank() && len(d.LeftOut) == 0 && d.users == nil && !d.ofElasticMQ
	if isEmptyFile {
		result.Notes = append(result.Notes, located(d.File, 0, "the file is empty: it defines no queue, topic, exchange or anything else"))
	}
	o.Users = o.Users || o.UpdateUsers
	p, err := newPlan(ctx, conn, d, o)
	// edits is set if ApplyEdits is the caller, which must not delete messages. losses names the updates that could.
	if err == nil && d.edits != nil && len(p.losses) > 0 {
		d, p, err = withoutLosses(ctx, *d, p)
	}
	if err != nil {
		return result, err
	}
	result.Notes, result.Losses = append(result.Notes, p.notes...), p.losses
	result.Narrower = p.narrower
	if !o.DryRun {
		err = run(ctx, p.phases[:])
	}
	result.Changes = append(result.Changes, p.changes()...)
	// Two cases need a second plan:
	//   - Pruning has removed bindings. The cluster deletes an auto-delete exchange with its last binding, even if
	//     the document has that exchange, so it must be created again.
	//   - Policies have changed. A queue that a program has declared since the first plan may still have the
	//     settings of the old policies.
	if err == nil && !o.DryRun && (p.mayLoseExchanges() || len(p.phases[phasePolicies]) > 0) {
		// ApplyEdits skips a second plan that could delete messages.
		if p, err = newPlan(ctx, conn, d, o); err == nil && (d.edits == nil || len(p.losses) == 0) {
			err = run(ctx, p.phases[:])
			result.Changes = append(result.Changes, p.changes()...)
		}
	}
	if err != nil {
		return result, stopped(result.Changes, err)
	}
	return result, nil
}

// checked returns the document with the prefix of the options, or its mistakes. Line 0 marks a mistake that
// is about no single line.
func checked(d *Document, o Options) (*Document, error) {
	var m mistakes
	limited := *d // a copy, because the caller's document must keep its prefix
	switch {
	case d.Prefix == "":
		limited.Prefix = o.Prefix
	case o.Prefix != "" && o.Prefix != d.Prefix:
		m.atLine(0, "the file has the prefix %q, not %q", d.Prefix, o.Prefix)
	}
	if o.Force && !o.Prune && !o.UpdateUsers {
		m.atLine(0, "force has an effect only with prune, or with an update of users")
	}
	if o.Prune && d.Blank() {
		m.atLine(0, "the file is empty, so prune would permanently delete everything; if you mean that, write `queues: []`")
	} else if o.Prune && d.namesNothing() {
		m.atLine(0, "the file has only vhosts and policies, so prune would permanently delete all queues; if you mean that, add `queues: []`")
	}
	if o.Prune && o.OnlyMissing {
		m.atLine(0, "prune cannot be combined with creating only what is missing")
	}
	if o.Strict {
		for _, x := range d.LeftOut {
			m.atLine(x.Line, "%s", x.Text)
		}
	}
	check(&m, &limited)
	return &limited, m.err(d.File, client.ErrInvalid)
}

// refusals are the errors that say what is wrong with a change. Unlike a timeout, none of them makes a
// caller believe that nothing was changed, so stopped need not add ErrUnknownOutcome.
var refusals = []error{client.ErrConflict, client.ErrInUse, client.ErrDenied, client.ErrInvalid, client.ErrNotFound, client.ErrTooLarge, client.ErrUnsupported}

// stopped returns the error of a run that has not made all changes. If the cluster may have been changed, and cause
// is not among refusals, the error also Is ErrUnknownOutcome.
func stopped(changes []Change, cause error) error {
	done, begun := 0, false // begun: the cluster was changed, or may have been
	for _, c := range changes {
		if c.Outcome == Done {
			done++
		}
		begun = begun || (c.Outcome != Planned && c.Outcome != Failed)
	}
	err := fmt.Errorf("stopped after %d of %s: %w", done, api.Count(len(changes), "change"), interruption(cause))
	refused := slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(cause, refusal) })
	if begun && !refused {
		return errors.Join(err, &client.Error{Code: api.CodeUnknownOutcome, Op: "apply", Detail: "apply again to continue"})
	}
	return err
}

// interruption rewords the error of a cancelled call, which would say that nothing was applied.
func interruption(err error) error {
	if errors.Is(err, context.Canceled) && errors.Is(err, client.ErrTimeout) {
		return interrupted{err}
	}
	return err
}

type interrupted struct{ cause error }

func (interrupted) Error() string   { return "interrupted" }
func (e interrupted) Unwrap() error { return e.cause }

// task is a change with the operations that make it.
type task struct {
	Change
	steps []step
	// alone is set if it changes the layout of the shards or the policies, which the cluster does one at a time, or
	// if its order matters.
	alone bool
}

// step is one operation.
type step struct {
	done string // says that it was made, for the error of a later step
	run  func(context.Context) error
}

// then adds a step to the task.
func (t *task) then(done string, run func(context.Context) error) {
	t.steps = append(t.steps, step{done, run})
}

// run runs the steps until one fails, and sets the outcome. For a deletion, ErrNotFound is no failure.
func (t *task) run(ctx context.Context) error {
	for i, s := range t.steps {
		err := s.run(ctx)
		if err == nil || (t.Action == Delete && errors.Is(err, client.ErrNotFound)) {
			continue
		}
		t.Outcome = Failed
		if i > 0 {
			t.Outcome, err = Partial, fmt.Errorf("after %s: %w", t.steps[i-1].done, err)
		}
		if errors.Is(err, client.ErrUnknownOutcome) {
			t.Outcome = Unknown
		}
		t.Error = errtext.Line(interruption(err))
		return fmt.Errorf("%s %s: %w", t.Kind, t.Name, err)
	}
	t.Outcome = Done
	return nil
}

// run makes the changes of one phase after the other. After an error it waits for the changes that have
// begun, so that their outcomes are known.
func run(ctx context.Context, phases [][]*task) error {
	for _, tasks := range phases {
		g, open := errgroup.WithContext(ctx) // open ends at the first failure; tasks that have begun use ctx, and go on
		g.SetLimit(concurrency)
		var alone []*task
		for _, t := range tasks {
			if t.alone {
				alone = append(alone, t)
				continue
			}
			g.Go(func() error {
				if open.Err() != nil {
					// This task is not begun. If another one has failed, this is nil and Wait returns that failure.
					return ctx.Err()
				}
				return t.run(ctx)
			})
		}
		err := g.Wait()
		for i := 0; i < len(alone) && err == nil; i++ {
			if err = ctx.Err(); err == nil {
				err = alone[i].run(ctx)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
