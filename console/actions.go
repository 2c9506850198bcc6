package console

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// action is a button, with the command that does the same.
type action struct {
	Name    string
	Label   string
	Command *remedy.Command
	Type    string // a name that the user has to type first; "": none
	Fields  []headerRow
}

func queueActions(q *client.QueueInfo) []action {
	name := []headerRow{{"queue", q.Name}}
	all := []action{{Name: "pause", Label: "Pause", Command: remedy.Ferry("queue pause", q.Name), Fields: name}}
	if q.Paused {
		all[0] = action{Name: "resume", Label: "Resume", Command: remedy.Ferry("queue resume", q.Name), Fields: name}
	}
	switch q.Breaker.State {
	case client.BreakerClosed:
		all = append(all, action{Name: "breaker-open", Label: "Open the breaker", Command: remedy.Ferry("breaker open", q.Name), Fields: name})
	case client.BreakerOpen, client.BreakerHalfOpen:
		all = append(all, action{Name: "breaker-close", Label: "Close the breaker", Command: remedy.Ferry("breaker close", q.Name), Fields: name})
	}
	return append(all,
		action{Name: "purge", Label: "Purge", Command: remedy.Ferry("queue purge", q.Name), Type: q.Name, Fields: name},
		action{Name: "delete", Label: "Delete", Command: remedy.Ferry("queue delete", q.Name), Type: q.Name, Fields: name})
}

func messageActions(queue string, m *client.BrowsedMessage) []action {
	id := m.ID.String()
	fields := []headerRow{{"queue", queue}, {"id", id}, {"place", strconv.FormatUint(m.Place, 10)}}
	all := []action{{Name: "message-requeue", Label: "Requeue", Command: remedy.Ferry("message requeue", queue, id), Fields: fields}}
	if m.Death != nil && m.State != client.Parked {
		all[0] = action{Name: "message-return", Label: "Return to " + shown(m.Death.Queue), Command: remedy.Ferry("message move", queue, id).Flag("--reset"), Fields: fields}
	}
	if m.State == client.Scheduled || m.State == client.Retrying {
		all = append(all, action{Name: "message-now", Label: "Deliver now", Command: remedy.Ferry("message schedule", queue, id).Flag("--now"), Fields: fields})
	}
	return append(all, action{Name: "message-delete", Label: "Delete", Command: remedy.Ferry("message delete", queue, id), Fields: fields})
}

// act does what a form asks for, and returns to the page that it came from.
func (c *caller) act(w http.ResponseWriter, r *http.Request, do doer) {
	if !c.console.o.Write {
		http.Error(w, "This console only shows. Start it with --console write to change something.", http.StatusForbidden)
		return
	}
	_, err := c.connected(r.Context())
	if e := r.ParseForm(); e != nil {
		err = inputf("%v", e)
	}
	done := ""
	if err == nil {
		done, err = do(c, r)
	}
	if err != nil {
		c.show(w, r, view{}, err)
		return
	}
	back := backTo(r.PostForm.Get("back"))
	values := back.Query()
	values.Set("done", done)
	back.RawQuery = values.Encode()
	http.Redirect(w, r, back.String(), http.StatusSeeOther)
}

// doer does an action for a caller that is connected.
type doer func(c *caller, r *http.Request) (done string, err error)

var doers = map[string]doer{
	"create":        (*caller).create,
	"pause":         onQueue("is paused.", (*client.Conn).PauseQueue),
	"resume":        onQueue("delivers again.", (*client.Conn).ResumeQueue),
	"breaker-open":  onQueue("has an open breaker.", (*client.Conn).OpenBreaker),
	"breaker-close": onQueue("has a closed breaker.", (*client.Conn).CloseBreaker),
	"purge":         typed("purge"),
	"delete":        typed("delete"),
	"message-requeue": onMessage("is ready again, behind all others.", func(conn *client.Conn, ctx context.Context, queue string, m client.MessageRef) ([]error, error) {
		return conn.RequeueMessages(ctx, queue, false, m)
	}),
	"message-now": onMessage("is ready.", func(conn *client.Conn, ctx context.Context, queue string, m client.MessageRef) ([]error, error) {
		return conn.ScheduleMessages(ctx, queue, time.Now(), m)
	}),
	"message-return": onMessage("is back in its queue.", func(conn *client.Conn, ctx context.Context, queue string, m client.MessageRef) ([]error, error) {
		return conn.MoveMessages(ctx, queue, client.Move{Reset: true}, m)
	}),
	"message-delete": onMessage("is deleted.", func(conn *client.Conn, ctx context.Context, queue string, m client.MessageRef) ([]error, error) {
		return conn.DeleteMessages(ctx, queue, m)
	}),
	"message-edit":     (*caller).edit,
	"redrive":          (*caller).redrive,
	"connection-close": (*caller).closeConnection,
	"transfer-leader": func(c *caller, r *http.Request) (string, error) {
		node := r.PostForm.Get("node")
		return "Node " + shown(node) + " leads.", c.conn.TransferShardLeader(r.Context(), cmp.Or(r.PostForm.Get("shard"), api.MainShard), node)
	},
}

func (c *caller) create(r *http.Request) (string, error) {
	var s client.QueueSettings
	if word := r.PostForm.Get("durability"); word != "" && s.Durability.UnmarshalText([]byte(word)) != nil {
		return "", inputf("the durability %q is neither disk nor memory", word)
	}
	queue := r.PostForm.Get("queue")
	return shown(queue) + " is created.", c.conn.CreateQueue(r.Context(), queue, s)
}

func onQueue(done string, f func(conn *client.Conn, ctx context.Context, queue string) error) doer {
	return func(c *caller, r *http.Request) (string, error) {
		queue := r.PostForm.Get("queue")
		return shown(queue) + " " + done, f(c.conn, r.Context(), queue)
	}
}

func onMessage(done string, f func(conn *client.Conn, ctx context.Context, queue string, m client.MessageRef) ([]error, error)) doer {
	return func(c *caller, r *http.Request) (string, error) {
		ref, err := refOf(r.PostForm)
		if err != nil {
			return "", err
		}
		errs, err := f(c.conn, r.Context(), r.PostForm.Get("queue"), ref)
		return "The message " + done, errors.Join(append(errs, err)...)
	}
}

func refOf(form url.Values) (ref client.MessageRef, err error) {
	if ref.ID, err = client.ParseMessageID(form.Get("id")); err != nil {
		return ref, inputf("%v", err)
	}
	if sequence := form.Get("place"); sequence != "" {
		if ref.Place, err = strconv.ParseUint(sequence, 10, 64); err != nil {
			return ref, inputf("%q is no place in a queue", sequence)
		}
	}
	return ref, nil
}

// typed purges or deletes a queue if the user has typed its name.
func typed(what string) doer {
	return func(c *caller, r *http.Request) (string, error) {
		queue := r.PostForm.Get("queue")
		if r.PostForm.Get("typed") != queue {
			return "", inputf("nothing was done: type the name of the queue, %s, to %s it", shown(queue), what)
		}
		if what == "delete" {
			err := c.conn.DeleteQueue(r.Context(), queue)
			if errors.Is(err, client.ErrLocked) || errors.Is(err, client.ErrOwnerDetached) {
				if forced := c.conn.DeleteQueue(r.Context(), queue, client.Force()); !errors.Is(forced, client.ErrDenied) {
					err = forced // an administrator may delete an owned queue
				}
			}
			return shown(queue) + " is deleted.", err
		}
		n, err := c.conn.PurgeQueue(r.Context(), queue)
		return plural(n, "message") + " deleted.", err
	}
}

// edit replaces the body of a message, and leads to the page of its new ID.
func (c *caller) edit(r *http.Request) (string, error) {
	queue := r.PostForm.Get("queue")
	ref, err := refOf(r.PostForm)
	if err != nil {
		return "", err
	}
	m, err := find1(r, c.conn, queue, ref.ID, true)
	if err != nil {
		return "", err
	}
	if m == nil || m.Message == nil || m.ID != ref.ID {
		return "", inputf("the message is no longer in %s", shown(queue))
	}
	edited, err := c.conn.EditMessage(r.Context(), queue, m.MessageRef, mended(*m.Message, r.PostForm.Get("body")))
	if err != nil {
		return "", err
	}
	r.PostForm.Set("back", messagePath(queue, edited.ID.String()))
	return fmt.Sprintf("The message is saved. Its ID is now %v.", edited.ID), nil
}

// mended returns the message with the body from a form.
func mended(m client.Message, text string) client.Message {
	// Browsers send the ends of lines as CR LF.
	body := []byte(strings.ReplaceAll(text, "\r\n", "\n"))
	// The page shows JSON on several lines. JSON that had one line gets one line again.
	if json.Valid(m.Body) && !bytes.Contains(m.Body, []byte("\n")) {
		var line bytes.Buffer
		if json.Compact(&line, body) == nil {
			body = line.Bytes()
		}
	}
	m.Body = body
	return m
}

const (
	jobsMax    = 20
	jobTime    = time.Hour
	redriveMax = 100_000 // messages a second
)

// redrive returns the dead letters with one error to their queues, beside the page.
func (c *caller) redrive(r *http.Request) (string, error) {
	queue, key := r.PostForm.Get("queue"), r.PostForm.Get("error")
	rate, err := strconv.ParseFloat(cmp.Or(r.PostForm.Get("rate"), "0"), 64)
	if err != nil || !(rate >= 0 && rate <= redriveMax) {
		return "", inputf("%q is no number of messages a second up to %d", r.PostForm.Get("rate"), redriveMax)
	}
	letters, _, err := readDeadLetters(r, c.conn, queue)
	if err != nil {
		return "", err
	}
	for _, e := range byError(letters) {
		if e.Key != key {
			continue
		}
		o := client.RedriveOptions{From: queue, IDs: e.IDs, Rate: rate, Reset: true}
		if !c.moves(queue) { // the node refuses it at once, and the page shows why
			_, err := c.conn.Redrive(r.Context(), o)
			return "The redrive has ended.", err
		}
		if !c.console.jobs.start(c.conn, c.release, "Redrive of "+plural(len(e.IDs), "dead letter")+" of "+shown(queue), o) {
			return "", fmt.Errorf("%d redrives are running already", jobsMax)
		}
		c.release = nil
		return "The redrive has begun.", nil
	}
	return "", inputf("nothing was done: these dead letters are gone, or are now grouped differently; look at the page again")
}

// job is a redrive that runs beside the pages.
type job struct {
	Title       string
	Done, Total int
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
func (j *jobs) start(conn *client.Conn, release func(), title string, o client.RedriveOptions) bool {
	x := &job{Title: title, Total: len(o.IDs), queue: o.From}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.stopped {
		return false
	}
	if len(j.all) >= jobsMax {
		if !j.all[0].Ended {
			return false
		}
		j.all = j.all[1:]
	}
	j.all = append(j.all, x)
	change := func(f func()) {
		j.mu.Lock()
		defer j.mu.Unlock()
		f()
	}
	o.Progress = func(done, total int) { change(func() { x.Done, x.Total = done, total }) }
	ctx, cancel := context.WithTimeout(context.Background(), jobTime)
	x.cancel = cancel
	j.running.Go(func() {
		defer release()
		defer cancel()
		result, err := conn.Redrive(ctx, o)
		change(func() {
			x.Ended, x.Done = true, result.Moved
			x.Result = fmt.Sprintf("%d returned, %d gone, %d refused", result.Moved, result.Gone, result.Failed)
			if err != nil {
				x.Result += ": " + shown(err.Error())
			}
		})
	})
	return true
}
