package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	views "github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/access"
)

// The action "redrive" returns all dead letters with one error to their queues, beside the pages.

const (
	jobsMax    = 20
	jobTime    = time.Hour
	redriveMax = 100_000 // messages a second
	loginCheck = time.Second
)

var errJobLoggedOut = errors.New("the login that started it has ended, so redrive the remaining dead letters again")

func mayRedrive(c *caller, on url.Values) bool {
	return mayMove(c, on) && c.may(access.Publish, cmp.Or(on.Get("died-in"), on.Get("queue")))
}

// deadError returns the dead letters that the task acts on.
func (t *task) deadError() (*letters.Cause, error) {
	found, err := letters.Read(t.ctx, t.conn, t.Text("queue"), client.Filter{})
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(found.All, func(e *letters.Cause) bool { return e.Key == t.on.Get("error") })
	if i < 0 {
		return nil, inputf("nothing was done: these dead letters are gone, or are now grouped differently; look at the page again")
	}
	return found.All[i], nil
}

func askRedrive(t *task) (*form.Form, error) {
	e, err := t.deadError()
	if err != nil {
		return nil, err
	}
	f := &form.Form{Title: "Redrive " + plural(len(e.IDs), "dead letter") + "?", Items: []string{e.Title}, Submit: "Redrive",
		Text: "The dead letters with this error go back to " + t.by.title(e.DiedIn) + ".", Loss: "The counts and errors of earlier attempts are lost."}
	return f.Add(form.Field{Name: "rate", Label: "Messages a second", Placeholder: "no limit"}), nil
}

func parseRate(text string) (float64, error) {
	rate, err := strconv.ParseFloat(text, 64)
	if err != nil || !(rate >= 0 && rate <= redriveMax) {
		return 0, fmt.Errorf("%q is not a number of messages a second up to %d", text, redriveMax)
	}
	return rate, nil
}

func redrive(t *task) (outcome, error) {
	o := client.RedriveOptions{From: t.Text("queue"), Rate: form.Parse(t.Input, "rate", parseRate), Reset: true}
	if err := t.Err(); err != nil {
		return outcome{}, err
	}
	e, err := t.deadError()
	if err != nil {
		return outcome{}, err
	}
	o.IDs, o.Filter.DiedIn = e.IDs, e.DiedIn
	if !mayRedrive(t.by, url.Values{"queue": {o.From}, "died-in": {e.DiedIn}}) { // the node refuses it at once, and the form shows why
		r, err := t.conn.Redrive(t.ctx, o)
		return done("The redrive has ended."), cmp.Or(err, r.Errors[e.IDs[0]])
	}
	if !t.by.console.jobs.start(t.conn, t.by.release, t.by.loggedOut, "Redrive of "+plural(len(e.IDs), "dead letter")+" of "+t.by.title(o.From), o) {
		return outcome{}, fmt.Errorf("%d redrives are running already", jobsMax)
	}
	t.by.release = nil
	return done("The redrive has begun."), nil
}

// job is a redrive that runs beside the pages.
type job struct {
	Title       string
	Done, Total int
	Waiting     string // why it pauses; "": it does not
	Ended       bool
	Result      string

	queue  string
	cancel context.CancelFunc
}

type jobs struct {
	running sync.WaitGroup

	mu      sync.Mutex
	all     []*job
	stopped bool
}

// list returns the jobs of the queues that a user may look at.
func (j *jobs) list(may rights) (all []job) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, x := range j.all {
		if may(access.Look, x.queue) {
			all = append(all, *x)
		}
	}
	return all
}

// stop ends all jobs and waits for them.
func (j *jobs) stop() {
	j.mu.Lock()
	j.stopped = true
	for _, x := range j.all {
		x.cancel()
	}
	j.mu.Unlock()
	j.running.Wait()
}

// start reports whether it has started a job, which then calls release at its end.
func (j *jobs) start(conn *client.Conn, release func(), loggedOut func() bool, title string, o client.RedriveOptions) bool {
	x := &job{Title: title, Total: len(o.IDs), queue: o.From}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.stopped || !j.room() {
		return false
	}
	j.all = append(j.all, x)
	change := func(f func()) {
		j.mu.Lock()
		defer j.mu.Unlock()
		f()
	}
	o.Progress = func(done, total int) { change(func() { x.Done, x.Total, x.Waiting = done, total, "" }) }
	o.Waiting = func(why string) { change(func() { x.Waiting = why }) }
	ctx, cancel := context.WithTimeout(context.Background(), jobTime)
	x.cancel = cancel
	j.running.Go(func() { // without a login, the client would dial until the job's time is over
		defer cancel()
		for ctx.Err() == nil && !loggedOut() {
			select {
			case <-time.After(loginCheck):
			case <-ctx.Done():
			}
		}
	})
	j.running.Go(func() {
		defer release()
		defer cancel()
		result, err := conn.Redrive(ctx, o)
		if err != nil && loggedOut() {
			err = errJobLoggedOut
		}
		change(func() { x.Ended, x.Done, x.Result = true, result.Moved, redriveText(result, err) })
	})
	return true
}

// room reports whether another job may start, and drops the oldest ended one if necessary. The caller holds j.mu.
func (j *jobs) room() bool {
	if i := slices.IndexFunc(j.all, func(x *job) bool { return x.Ended }); i >= 0 && len(j.all) == jobsMax {
		j.all = slices.Delete(j.all, i, i+1)
	}
	return len(j.all) < jobsMax
}

func redriveText(r client.RedriveResult, err error) string {
	text := fmt.Sprintf("%d redriven, %d gone, %d refused", r.Moved, r.Gone, r.Failed)
	if refused := views.Refused(r); len(refused) > 0 {
		text += fmt.Sprintf(", for example %v (%s)", refused[0], reason(r.Errors[refused[0]].Error()))
	}
	if err != nil {
		text += "; it has ended early: " + reason(err.Error())
	}
	return text
}
