package basic_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// closeTable is the rule for closes: the result of each program in each kind of queue.
//
// A small letter is a healthy job, and a capital is poison. A cell has the healthy jobs that got done, in that
// order, or - for none. The dead letters follow after a slash. A change must never take a job out of a cell.
const closeTable = `
program                 classic  failure-limit  protect  quorum  unlimited-quorum  single-consumer  group
raises                  -        abc            abc      abc/X   abc               abc/X            abc/X
raises-in-second-queue  -        abc            abc      abc     abc               -                -
holds-delayed-job       abc      bca            bca      c/ab    bca               c/ab             c/ab
one-job-and-exit        abcdef   abcdef         abcdef   abcdef  abcdef            abcdef           abcdef
one-job-of-first-queue  abc      bca            bca      bca     bca               abc              abc
pika-stops              abcdef   abcdef         abcdef   abcdef  abcdef            abcdef           abcdef
aio-pika-stops          abcdef   abcdef         abcdef   abcdef  abcdef            abcdef           abcdef
celery-stops            abc      abc            abc      abc     abc               abc              abc
batch-after-cancel      abc      abc/XY         abc/XY   abc/XY  abc               abc/XY           abc/XY
request-with-ttl        abc      bca            bca      bca     bca               abc              abc
poison-with-ttl         -        abc            abc      abc     abc               -                -
request-before-mails    abc      abc            abc      abc     abc               abc              abc
poison-before-mails     -        abc            abc      abc     abc               -                -
much-poison             -        -              abc      -       -                 -                -
two-restarts            abc      abc            abc      abc     abc               abc              abc
get                     abc      abc            abc      abc     abc               abc              abc
`

const limitPolicy = `{"failure-limit":4}`

// closeQueues are the columns. Each limit is four failures.
var closeQueues = map[string]struct {
	arguments, headers amqp.Table
	policy             string
}{
	"classic":          {},
	"failure-limit":    {policy: limitPolicy},
	"protect":          {policy: `{"retry":"exponential","retry-base":BACKOFF,"retry-max":BACKOFF,"failure-limit":4,"breaker":true,"keep-rejected":true}`},
	"quorum":           {arguments: amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 3}},
	"unlimited-quorum": {arguments: amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": -1}},
	"single-consumer":  {arguments: amqp.Table{"x-single-active-consumer": true}, policy: limitPolicy},
	"group":            {headers: amqp.Table{"ferry-group": "g"}, policy: limitPolicy},
}

// closeLives is how often a program runs and closes its channel. A message can go to the back after ten.
const closeLives = 11

// closePrograms are the rows. One without poison then runs once more, and does all jobs.
var closePrograms = map[string]struct {
	jobs    string
	headers amqp.Table
	ttl     string // the jobs that have a TTL of ten minutes
	hasty   bool   // the backoff is an hour; otherwise a restart outlasts it
	second  bool   // each life begins with a job of another queue
	lives   int    // 0: closeLives
	life    func(*worker)
}{
	"raises":                 {jobs: "Xabc", life: (*worker).workUntilPoison},
	"raises-in-second-queue": {jobs: "Xabc", second: true, life: (*worker).workUntilPoison},
	"holds-delayed-job":      {jobs: "abc", life: (*worker).start},
	"one-job-and-exit":       {jobs: "abcdef", life: (*worker).workOnce},
	"one-job-of-first-queue": {jobs: "abc", second: true, life: (*worker).start},
	"pika-stops": {jobs: "abcdef", life: func(w *worker) {
		w.workOnce()
		for _, d := range w.leased {
			w.must(d.Reject(true))
		}
		w.must(w.Cancel("c", false))
	}},
	"aio-pika-stops": {jobs: "abcdef", life: func(w *worker) {
		w.workOnce()
		w.must(w.Cancel("c", false))
		for _, d := range w.leased {
			w.must(d.Nack(false, true))
		}
	}},
	"celery-stops": {jobs: "abc", headers: amqp.Table{"task": "work", "lang": "py", "id": "1"}, life: (*worker).start},
	"batch-after-cancel": {jobs: "aXYbc", life: func(w *worker) {
		w.start()
		w.must(w.Cancel("c", false))
		for _, d := range w.leased {
			if isPoison(string(d.Body)) {
				w.must(d.Nack(false, true))
			} else {
				w.finish(d)
			}
		}
	}},
	"request-with-ttl":     {jobs: "abc", ttl: "abc", hasty: true, second: true, life: (*worker).start},
	"poison-with-ttl":      {jobs: "Xabc", ttl: "Xabc", hasty: true, second: true, life: (*worker).workUntilPoison},
	"request-before-mails": {jobs: "abc", ttl: "a", hasty: true, second: true, life: (*worker).start},
	"poison-before-mails":  {jobs: "Xabc", ttl: "X", hasty: true, second: true, lives: 15, life: (*worker).workUntilPoison},
	"much-poison":          {jobs: "XYabc", hasty: true, second: true, lives: 15, life: (*worker).workUntilPoison},
	"two-restarts":         {jobs: "abc", hasty: true, second: true, lives: 2, life: (*worker).start},
	"get":                  {jobs: "abc", life: func(w *worker) { w.get() }},
}

func TestTheRuleForCloses(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	node := amqptest.Start(t)
	rows := strings.Split(strings.TrimSpace(closeTable), "\n")
	require.Len(t, rows, 1+len(closePrograms))
	for _, row := range rows[1:] {
		cells := strings.Fields(row)
		var running sync.WaitGroup
		for i, kind := range strings.Fields(rows[0])[1:] {
			running.Go(func() {
				t.Run(cells[0]+"/"+kind, func(t *testing.T) { require.Equal(t, cells[1+i], runCloses(t, node, cells[0], kind)) })
			})
		}
		running.Wait()
	}
}

// runCloses returns a cell of closeTable.
func runCloses(t *testing.T, node *amqptest.Node, row, column string) string {
	p, q := closePrograms[row], closeQueues[column]
	w := &worker{program: connect(t, node, row+"-"+column, amqp.Config{})}
	job, backoff := amqp.Publishing{Headers: amqp.Table{}}, `"1ms"`
	maps.Copy(job.Headers, p.headers)
	maps.Copy(job.Headers, q.headers)
	if p.hasty {
		backoff = `"1h"`
	}
	w.declare(w.queue, q.arguments)
	if q.policy != "" {
		w.setPolicy(strings.ReplaceAll(q.policy, "BACKOFF", backoff))
	}
	for _, letter := range p.jobs {
		job.Body, job.Expiration = []byte{byte(letter)}, ""
		if strings.ContainsRune(p.ttl, letter) {
			job.Expiration = "600000"
		}
		w.publish(job)
	}
	first := w.withQueue(".first", nil)
	for range cmp.Or(p.lives, closeLives) {
		if p.second {
			first.send("o")
			w.must(w.expect(w.consume(first.queue, "first", false), "o").Ack(false))
		}
		p.life(w)
		w.reopen()
		if !p.hasty && w.info().Retrying > 0 {
			w.eventually("the backoff ends", func() bool { return w.info().Retrying == 0 })
		}
	}
	if !isPoison(p.jobs) {
		w.eventually("a short wait ends", func() bool { return w.info().Retrying == 0 })
		w.workUntilPoison()
	}
	var dead []byte
	for m, err := range node.Conn.BrowseMessages(t.Context(), w.queue+".dlq", client.Filter{}) {
		w.must(err)
		dead = append(dead, m.Message.Body...)
	}
	slices.Sort(dead)
	return strings.TrimSuffix(fmt.Sprintf("%s/%s", cmp.Or(w.done, "-"), dead), "/")
}

func isPoison(jobs string) bool { return jobs != strings.ToLower(jobs) }

// worker is a program with the consumer "c". It waits for the queue after each step, so that each run is the same.
type worker struct {
	*program
	deliveries <-chan amqp.Delivery
	leased     []amqp.Delivery
	done       string
}

func (w *worker) start() {
	w.must(w.Qos(10, 0, false))
	w.deliveries, w.leased = w.consume(w.queue, "c", false), nil
	w.receiveLeased()
}

func (w *worker) receiveLeased() {
	w.ready()
	for range int(w.info().Leased) - len(w.leased) {
		w.leased = append(w.leased, amqptest.Receive(w.t, w.deliveries))
	}
}

func (w *worker) finish(d amqp.Delivery) {
	w.must(d.Ack(false))
	w.done += string(d.Body)
}

// step does the next job, and reports whether there was a healthy one.
func (w *worker) step() bool {
	if len(w.leased) == 0 || isPoison(string(w.leased[0].Body)) {
		return false
	}
	w.finish(w.leased[0])
	w.leased = w.leased[1:]
	w.receiveLeased()
	return true
}

func (w *worker) workOnce() {
	w.start()
	w.step()
}

func (w *worker) workUntilPoison() {
	w.start()
	for w.step() {
	}
}
