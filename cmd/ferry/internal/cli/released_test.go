//go:build e2e

package cli

import (
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	machine "github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// recording is a cluster with what a released build has recorded.
type recording struct {
	t             *testing.T
	commit, store string
	directory     string // with the data directory, and the credentials of the users
	node          *oneNode
	api, amqp     string   // addresses of the node
	restored      bool     // from the backup, which has neither leases nor the messages of memory queues
	recovered     bool     // by ferry cluster recover
	newShards     []string // into which the backup is split
}

// recordedPassword is the password of every login in the recordings.
const recordedPassword = "recorded-password"

// untar unpacks an archive into a new directory.
func untar(t *testing.T, archive string) (directory string) {
	directory = t.TempDir()
	out, err := exec.Command("tar", "-xzf", archive, "--no-same-owner", "-C", directory).CombinedOutput()
	require.NoError(t, err, string(out))
	return directory
}

func unpack(t *testing.T, commit, store string) *recording {
	r := &recording{t: t, commit: commit, store: store, directory: untar(t, released(commit, store+".tar.gz")), node: newOneNode(t)}
	doors, err := nodes.Loopback(0)
	require.NoError(t, err)
	r.api, r.amqp = doors.HTTP, doors.Clients
	r.node.args = append(r.node.args, "--api", r.api, "--amqp", r.amqp)
	return r
}

// hasUsers reports whether the recording has users and a backlog in files.
func (r *recording) hasUsers() bool { return r.commit != "a5fe9ad" }

// hasShards reports whether the recording has shards, and the other features of machine version 3.
func (r *recording) hasShards() bool { return r.hasUsers() && r.commit != "80cf660b" }

// hasPolicies reports whether the recording has policies, and the other features of machine version 4.
func (r *recording) hasPolicies() bool { return r.hasShards() && r.commit != "3b8d04a4" }

// hasProtection reports whether the recording has open breakers, and the features of machine version 5.
func (r *recording) hasProtection() bool { return r.hasPolicies() && r.commit != "0ea65b3a" }

// hasVersion6 reports whether the recording has consumer timeouts, and the other features of machine version 6.
func (r *recording) hasVersion6() bool { return r.hasProtection() && r.commit != "0064380b" }

// hasVersion7 reports whether the recording has an unfinished change of policies, and the other features of machine version 7.
func (r *recording) hasVersion7() bool { return r.hasVersion6() && r.commit != "d99f8c0c" }

// hasVersion8 reports whether the recording has dispatch quotas, and the other features of machine version 8.
func (r *recording) hasVersion8() bool { return r.hasVersion7() && r.commit != "88edaa1e" }

// hasVersion9 reports whether the recording has packed dead letters, and the other features of machine version 9.
func (r *recording) hasVersion9() bool { return r.hasVersion8() && r.commit != "3226c39e" }

// hasVersion10 reports whether the recording has topics of SNS, and the other features of machine version 10.
func (r *recording) hasVersion10() bool { return r.hasVersion9() && r.commit != "f0fe39af" }

// as runs a command as a user; "": without credentials.
func (r *recording) as(user string, args ...string) ran {
	env := map[string]string{"FERRY_URL": r.node.url, "FERRY_TIMEOUT": patience}
	if user != "" && r.hasUsers() {
		env["FERRY_CREDENTIALS"] = filepath.Join(r.directory, user+".cred")
	}
	return ferry(r.t, env, "", args...)
}

// ok runs a command as an administrator, and returns its output.
func (r *recording) ok(args ...string) string {
	r.t.Helper()
	got := r.as("ops", args...)
	require.Equal(r.t, ExitOK, got.code, got.err)
	return got.out
}

// requireLists compares the lists of queues, topics and so on with those of the released build.
func (r *recording) requireLists() {
	r.t.Helper()
	lists := []string{"queue", "topic"}
	if r.hasUsers() {
		lists = append(lists, "user")
	}
	if r.hasShards() {
		lists = append(lists, "exchange", "cron")
		bindings, err := os.ReadFile(released(r.commit, r.store+"-bindings.json"))
		require.NoError(r.t, err)
		require.JSONEq(r.t, string(bindings), r.ok("exchange", "bindings", "-o", "json"))
	}
	if r.hasPolicies() {
		export, err := os.ReadFile(released(r.commit, r.store+"-export.yml"))
		require.NoError(r.t, err)
		require.Contains(r.t, r.ok("export"), strings.TrimSpace(string(export)))
	}
	for _, what := range lists {
		text, err := os.ReadFile(released(r.commit, r.store+"-"+what+"s.json"))
		require.NoError(r.t, err)
		was := lasting(r.t, text, nil)
		for _, fields := range was { // machine version 6 has shortened the first pause of a breaker
			if b, ok := fields["breaker"].(map[string]any); ok && b["open_for_ms"] == float64(api.BreakerOpenMillis) {
				b["open_for_ms"] = float64(api.MinProbePauseMillis)
			}
		}
		if len(r.newShards) > 0 {
			for _, fields := range was {
				delete(fields, "shard")
			}
		}
		require.Equal(r.t, was, lasting(r.t, []byte(r.ok(what, "list", "-o", "json")), was))
	}
}

// requireContents consumes the messages, and tries the rights of the users.
func (r *recording) requireContents() {
	r.t.Helper()
	require.Equal(r.t, "last one\n", lastLine(r.ok("consume", "work")))
	require.Equal(r.t, "now\ngrouped\n", r.ok("consume", "full"))
	if !r.hasUsers() {
		return
	}
	var backlog strings.Builder
	for i := 501; i <= 9000; i++ {
		fmt.Fprintf(&backlog, "message %04d\n", i)
	}
	require.Equal(r.t, backlog.String(), r.ok("consume", "backlog", "--count", "8500"))
	require.Equal(r.t, "paid\n", r.as("billing", "consume", "bills", "--count", "1").out)
	require.Equal(r.t, ExitRefused, r.as("billing", "queue", "purge", "bills").code)
	require.Equal(r.t, ExitRefused, r.as("", "queue", "list").code)
	if r.hasPolicies() {
		require.True(r.t, strings.TrimSpace(r.ok("consume", "large", "--count", "1", "--idle", patience))+"\n" == strings.Repeat("large\n", 200_000), "the large message")
		r.requireForwardedLetters()
		r.requirePasswordAndPolicies()
	}
	if r.hasProtection() {
		r.requirePrefixes()
		r.requireHashing()
		r.requireProtection()
	}
	if r.hasVersion6() {
		r.requireKeptLettersAndRoutes()
		r.requireTimeoutsAndDeduplication()
	}
	if r.hasVersion7() {
		r.requireKeptRejectsAndTenantLimits()
		r.requireInterruptedWork()
	}
	if r.hasShards() {
		r.ok("user", "add", "anonymous", "--admin") // for the doors
		r.requireShardsAndJobs()
		r.requireAMQP()
		r.requireSQS()
	}
	if r.hasVersion8() {
		r.requireQuotas()
		r.requireHistoriesAndTurns()
		r.requireLateDelete()
	}
	if r.hasVersion9() {
		r.requirePackedLettersAndCloses()
	}
	if r.hasVersion10() {
		r.requireSNS()
		r.requireRepeatedReceive()
	}
}

// requireForwardedLetters returns the letters in a target and behind an exchange to where they died.
func (r *recording) requireForwardedLetters() {
	require.Contains(r.t, r.ok("dlq", "list", "imports"), "no such file")
	for queue, body := range map[string]string{"imports": "import 1\n", "vhost.store.jobs": "job 1\n"} {
		r.ok("dlq", "redrive", queue, "--all")
		r.requireMessages(queue, body)
	}
}

// requirePasswordAndPolicies logs in to the vhost, and overfills a recorded queue and a new one. The
// operator policy limits both, and the other policy forwards the message that is pushed out.
func (r *recording) requirePasswordAndPolicies() {
	t := r.t
	conn, err := amqp.Dial("amqp://svc.clerk:" + recordedPassword + "@" + r.amqp + "/store")
	require.NoError(t, err)
	defer conn.Close()
	_, err = amqp.Dial("amqp://svc.clerk:wrong@" + r.amqp + "/store")
	require.ErrorIs(t, err, amqp.ErrCredentials)

	ch := amqptest.Channel(t, conn)
	letters, err := ch.Consume("failed", "", true, false, false, false, nil)
	require.NoError(t, err)
	for _, queue := range []string{"jobs", "jobs-new"} {
		for _, arguments := range []amqp.Table{nil, {"x-queue-type": "quorum"}} { // the default of the vhost
			_, err = ch.QueueDeclare(queue, true, false, false, false, arguments)
			require.NoError(t, err)
		}
		for _, body := range []string{"oldest", "second", "third"} {
			require.NoError(t, ch.Publish("", queue, false, false, amqp.Publishing{Body: []byte(body)}))
		}
		d := amqptest.Receive(t, letters)
		require.Equal(t, []any{"oldest", queue}, []any{string(d.Body), d.Headers["x-first-death-queue"]})
	}
}

// requirePrefixes tries the rights of a user who has a prefix, and of the right manage only a part.
func (r *recording) requirePrefixes() {
	require.Equal(r.t, "from app\n", r.as("app", "consume", "app-in", "--count", "1").out)
	require.Equal(r.t, ExitOK, r.as("app", "publish", "app-in", "again").code)
	require.Equal(r.t, ExitRefused, r.as("app", "publish", "work", "no").code)
	require.Equal(r.t, ExitRefused, r.as("app", "queue", "delete", "app-in", "--force").code)
}

// requireHashing publishes the recorded keys again. Each must reach the queue that the released build chose.
func (r *recording) requireHashing() {
	const keys = 12
	before := map[string]string{"part-1": r.ok("consume", "part-1"), "part-2": r.ok("consume", "part-2")}
	require.Len(r.t, strings.Fields(before["part-1"]+before["part-2"]), keys)
	for n := 1; n <= keys; n++ {
		key := fmt.Sprint("customer-", n)
		r.ok("exchange", "publish", "parts", "--key", key, key)
	}
	for queue, lines := range before {
		require.NotEmpty(r.t, lines, queue)
		r.requireMessages(queue, lines)
	}
}

// requireProtection checks the queues of a policy with a circuit breaker. The breakers that were open or half
// open deliver all messages to a worker that acks, and the one that was opened by hand waits until it is closed.
func (r *recording) requireProtection() {
	t := r.t
	var jobs []string
	for n := range 12 {
		jobs = append(jobs, fmt.Sprintf("job %02d", n))
	}
	requireJobs := func(queue string) {
		out := r.ok("consume", queue, "--count", fmt.Sprint(len(jobs)), "--idle", patience)
		require.ElementsMatch(t, jobs, strings.Split(strings.TrimSpace(out), "\n"), queue)
	}
	breaker := func(queue string) string { return r.ok("breaker", "show", queue, "-o", "json") }
	for _, queue := range []string{"vhost.safe.probing", "vhost.safe.failing"} {
		require.Regexp(t, `"state":"(half.)?open"`, breaker(queue))
		requireJobs(queue)
	}
	const held = "vhost.safe.held"
	require.Contains(t, breaker(held), `"state":"open"`)
	require.Empty(t, r.ok("consume", held))
	r.ok("breaker", "close", held)
	requireJobs(held)
}

// requireKeptLettersAndRoutes checks that a stored policy with "drop-dead-letters":false keeps old and new letters,
// both of overflow and without a route. Then a letter takes the three routes of a removed user.
func (r *recording) requireKeptLettersAndRoutes() {
	reject := func(queue, body string) {
		r.ok("publish", queue, body)
		r.ok("consume", queue, "--count", "1", "--idle", patience, "--reject", "bad")
	}
	reject("vhost.safe.bounded", "third") // it pushes the second one out
	r.requireMessages("vhost.safe.bounded.dlq", "first\nsecond\nthird\n")

	reject("vhost.safe.unrouted", "second")
	reject("vhost.safe.kept-from", "routed")
	r.requireMessages("vhost.safe.kept-to", "routed\n")
	r.ok("exchange", "bind", "vhost.safe.nowhere", "vhost.safe.kept-to")
	letters := r.ok("consume", "vhost.safe.kept-to", "--count", "2", "--idle", patience)
	require.ElementsMatch(r.t, []string{"first", "second"}, strings.Fields(letters))
}

// requireTimeoutsAndDeduplication tries the queues that have these from a policy or an argument, and new queues
// under the stored policies.
func (r *recording) requireTimeoutsAndDeduplication() {
	t := r.t
	r.ok("user", "grant", "clerk", "--publish", "vhost.safe.>", "--consume", "vhost.safe.>", "--manage", "vhost.safe.>")
	conn, err := amqp.Dial("amqp://svc.clerk:" + recordedPassword + "@" + r.amqp + "/safe")
	require.NoError(t, err)
	defer conn.Close()
	ch := amqptest.Channel(t, conn)
	require.NoError(t, ch.Confirm(false))
	confirms := ch.NotifyPublish(make(chan amqp.Confirmation, 1))
	publish := func(queue, id, body string) {
		headers := amqp.Table{"x-deduplication-header": id}
		require.NoError(t, ch.Publish("", queue, false, false, amqp.Publishing{Headers: headers, Body: []byte(body)}))
		require.True(t, amqptest.Receive(t, confirms).Ack, queue)
	}
	for _, queue := range []string{"timed-new", "payments-new", "renders-new"} {
		_, err = ch.QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
		publish(queue, "one", "first")
	}
	var closes []chan *amqp.Error
	for _, queue := range []string{"timed", "timed-new", "own-timeout"} {
		hung := amqptest.Channel(t, conn)
		closes = append(closes, hung.NotifyClose(make(chan *amqp.Error, 1)))
		_, err = hung.Consume(queue, "", false, false, false, false, nil)
		require.NoError(t, err)
	}
	for _, queue := range []string{"payments", "payments-new", "renders", "renders-new", "own-unique"} {
		if queue != "payments" { // its recorded ID leaves the window after a week
			publish(queue, "one", "first")
		}
		publish(queue, "two", "second")
		publish(queue, "two", "second")
		publish(queue, "three", "third")
		bodies := r.ok("consume", "vhost.safe."+queue, "--count", "3", "--idle", patience)
		require.ElementsMatch(t, []string{"first", "second", "third"}, strings.Fields(bodies), queue)
	}
	for _, closed := range closes {
		amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.PreconditionFailed, "timed out")
	}
}

// requireKeptRejectsAndTenantLimits tries recorded and new queues under the stored policies with these keys.
func (r *recording) requireKeptRejectsAndTenantLimits() {
	t := r.t
	conn, err := amqp.Dial("amqp://svc.clerk:" + recordedPassword + "@" + r.amqp + "/store")
	require.NoError(t, err)
	defer conn.Close()
	ch := amqptest.Channel(t, conn)
	declare := func(queue string) (native string) {
		_, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "classic"})
		require.NoError(t, err)
		return "vhost.store." + queue
	}
	for queue, letters := range map[string]string{"keeping": "first\nsecond\n", "keeping-new": "second\n"} {
		native := declare(queue)
		r.ok("publish", native, "pushed out")
		r.ok("publish", native, "second")
		r.ok("consume", native, "--count", "1", "--idle", patience, "--reject", "bad")
		r.requireMessages(native+".dlq", letters)
	}
	for _, queue := range []string{"tenants", "tenants-new"} {
		native := declare(queue)
		for _, want := range []bool{true, false} {
			r.ok("publish", native, "--tenant", "acme", "job")
			_, got, err := ch.Get(queue, false)
			require.NoError(t, err)
			require.Equal(t, want, got, queue)
		}
	}
}

// requireInterruptedWork checks what the clients of the released build have left undone.
func (r *recording) requireInterruptedWork() {
	t := r.t
	hasTTL := func() bool {
		return strings.Contains(r.ok("queue", "show", "vhost.store.expiring", "-o", "json"), `"ttl_ms":60000`)
	}
	if r.restored {
		require.True(t, hasTTL(), "a restore changes no queue")
		r.ok("policy", "sync", "--vhost", "store")
	}
	for began := time.Now(); hasTTL(); time.Sleep(100 * time.Millisecond) {
		require.Less(t, time.Since(began), time.Minute, "the queue keeps the TTL of the deleted policy")
	}

	require.Contains(t, r.ok("message", "browse", "vhost.store.closed", "-o", "json"), `"failures":1`)
	r.requireMessages("vhost.store.again", "copy\n")
	r.ok("publish", "awaiting", "for the next consumer")
	r.requireMessages("awaiting", "for the next consumer\n")
}

// requireQuotas tries a recorded and a new queue under the stored policy with a rate per hour.
func (r *recording) requireQuotas() {
	t := r.t
	conn, err := amqp.Dial("amqp://svc.clerk:" + recordedPassword + "@" + r.amqp + "/store")
	require.NoError(t, err)
	defer conn.Close()
	ch := amqptest.Channel(t, conn)
	for _, queue := range []string{"hourly", "hourly-new"} {
		_, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "classic"})
		require.NoError(t, err)
		require.Contains(t, r.ok("queue", "show", "vhost.store."+queue, "-o", "json"), `"dispatch_quota":"1/h"`)
		for _, want := range []bool{true, false} {
			r.ok("publish", "vhost.store."+queue, "job")
			_, got, err := ch.Get(queue, false)
			require.NoError(t, err)
			require.Equal(t, want, got, queue)
		}
	}
}

// requireHistoriesAndTurns checks a short history, an abandoned message, and two tenants that share one turn.
func (r *recording) requireHistoriesAndTurns() {
	t := r.t
	shortened := r.ok("message", "browse", "broken", "-o", "json")
	require.Contains(t, shortened, `"failures":3`)
	start := ""
	if r.hasVersion9() {
		start = `OrderError\n…\n`
	}
	require.Equal(t, 1, strings.Count(shortened, `"error":"`+start+`KeyError: 7\n…"`), shortened)

	require.Contains(t, r.ok("explain", "vhost.store.abandoned", "-o", "json"), `"`+api.ExplainAbandoned+`"`)
	r.requireMessages("vhost.store.abandoned", "healthy\n")

	tenants := strings.Fields(r.ok("consume", "vhost.store.crowded", "--count", "10003", "--idle", patience))
	require.Len(t, tenants, 10003)
	require.Equal(t, []string{"10001", "1", "10002"}, tenants[10000:])
}

// requirePackedLettersAndCloses redrives some packed dead letters by their error. It also checks a poison message
// that has gone to the back, and a message that was left in the second queue of a channel.
func (r *recording) requirePackedLettersAndCloses() {
	r.ok("dlq", "redrive", "packed", "--error", "no such customer")
	for queue, first := range map[string]int{"packed.dlq": 1, "packed": 1501} {
		var want []string // ferry consume has rejected them in any order
		for i := range 1500 {
			want = append(want, fmt.Sprint(first+i))
		}
		require.ElementsMatch(r.t, want, strings.Fields(r.ok("consume", queue, "--count", "1500", "--idle", patience)))
	}

	r.requireMessages("vhost.store.abandoned-often", "healthy\npoison\n")
	require.Contains(r.t, r.ok("explain", "vhost.store.left", "-o", "json"), `"`+api.ExplainAbandoned+`"`)
	r.requireMessages("vhost.store.left", "left\n")
}

// requireSNS publishes to the recorded topics again. Each subscription has its old and its new messages.
func (r *recording) requireSNS() {
	const arn = "arn:aws:sns:us-east-1:123456789012:"
	sns := func(action, fields string) string {
		return r.post("/", http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}, "Version=2010-03-31&Action="+action+"&"+fields)
	}
	tags := sns("ListTagsForResource", "ResourceArn="+arn+"news")
	require.Contains(r.t, tags, "team")
	require.NotContains(r.t, tags, "draft")
	require.Contains(r.t, sns("GetTopicAttributes", "TopicArn="+arn+"news"), "Newsletter")

	const kind = "&MessageAttributes.entry.1."
	for _, news := range [][2]string{{"paid", "8"}, {"sent", "800"}} {
		sns("Publish", "TopicArn="+arn+`news&Message={"total":`+news[1]+"}"+kind+"Name=kind"+kind+"Value.DataType=String"+kind+"Value.StringValue="+news[0])
	}
	r.requireMessages("news-paid", `{"total":7}`+"\n"+`{"total":8}`+"\n")
	r.requireMessages("news-large", `{"total":700}`+"\n"+`{"total":800}`+"\n")
	require.Equal(r.t, 4, strings.Count(r.ok("consume", "news-all", "--count", "4", "--idle", patience), `"Notification"`))

	for _, step := range []string{"3", "3", "4"} {
		sns("Publish", "TopicArn="+arn+"steps.fifo&MessageGroupId=g&Message=step+"+step)
	}
	r.requireMessages("steps-all.fifo", "step 1\nstep 2\nstep 3\nstep 4\n")
}

// requireRepeatedReceive repeats a receive of the released build by its attempt ID, which belongs to its user.
func (r *recording) requireRepeatedReceive() {
	conn, err := client.Dial(r.t.Context(), r.node.url, client.WithCredentials(filepath.Join(r.directory, "ops.cred")))
	require.NoError(r.t, err)
	defer conn.Close()
	taken, err := conn.Take(r.t.Context(), "repeated.fifo", client.TakeOptions{AttemptID: "attempt-1"})
	require.NoError(r.t, err)
	require.Len(r.t, taken, 1)
	require.Equal(r.t, "job 1", string(taken[0].Body))
	r.requireMessages("repeated.fifo", "job 2\n")
}

// requireLateDelete uses the receipt handle of a message whose visibility timeout the released build has set to 0.
func (r *recording) requireLateDelete() {
	if r.restored { // the handle is of another cluster
		r.requireMessages("visible", "first\n")
		return
	}
	var received struct {
		Messages []struct{ ReceiptHandle string }
	}
	text, err := os.ReadFile(filepath.Join(r.directory, "received.json"))
	require.NoError(r.t, err)
	require.NoError(r.t, json.Unmarshal(text, &received))
	r.sqs("visible", "DeleteMessage", `,"ReceiptHandle":"`+received.Messages[0].ReceiptHandle+`"`)
	r.ok("publish", "visible", "second")
	r.requireMessages("visible", "second\n")
}

func (r *recording) requireShardsAndJobs() {
	bills := "bill 1\nbill 2\nbill 3\n"
	if !r.restored {
		var taken struct{ Messages []struct{ Handle string } }
		text, err := os.ReadFile(filepath.Join(r.directory, "taken.json"))
		require.NoError(r.t, err)
		require.NoError(r.t, json.Unmarshal(text, &taken))
		r.post("/v1/leases/"+taken.Messages[0].Handle+"/ack", http.Header{}, "")
		bills = "bill 2\nbill 3\n"
	}
	r.requireMessages("billing.in", bills)
	if !r.restored && r.store == "wal" { // its node was stopped, not killed
		r.requireMessages("clicks", "click\n")
	}
	r.ok("publish", "clicks", "new")
	require.Contains(r.t, r.ok("publish", "rebuilds", "--dedup-id", "page-7", "rebuild 7", "-o", "json"), `"duplicate":true`)
	r.requireMessages("rebuilds", "rebuild 7\n")
	r.ok("cron", "run", "yearly")
	r.requireMessages("reports", "sales\n")
}

// requireMessages consumes one message for each line.
func (r *recording) requireMessages(queue, lines string) {
	r.t.Helper()
	require.Equal(r.t, lines, r.ok("consume", queue, "--count", fmt.Sprint(strings.Count(lines, "\n")), "--idle", patience))
}

// requireAMQP declares a queue as the recorded program did, and rejects its message. That letter
// follows the one which the released build has forwarded.
func (r *recording) requireAMQP() {
	t := r.t
	conn, err := amqp.Dial("amqp://" + r.amqp)
	require.NoError(t, err)
	defer conn.Close()
	ch := amqptest.Channel(t, conn)
	_, err = ch.QueueDeclare("tasks", true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-max-length": 10, "x-dead-letter-exchange": "rest"})
	require.NoError(t, err)
	task, _, err := ch.Get("tasks", false)
	require.NoError(t, err)
	require.NoError(t, task.Reject(false))
	letters, err := ch.Consume("retry@shop", "", true, false, false, false, nil)
	require.NoError(t, err)
	for _, body := range []string{"task 1", "task 2"} {
		d := amqptest.Receive(t, letters)
		require.Equal(t, []any{body, "order.paid", "ops", int32(7), "tasks"},
			[]any{string(d.Body), d.RoutingKey, d.UserId, d.Headers["n"], d.Headers["x-first-death-queue"]})
	}
}

func (r *recording) sqs(queue, action, fields string) string {
	header := http.Header{"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS." + action}}
	return r.post("/", header, `{"QueueUrl":"http://`+r.api+`/000000000000/`+queue+`"`+fields+`}`)
}

func (r *recording) requireSQS() {
	call := func(action, fields string) string { return r.sqs("mail.fifo", action, fields) }
	require.Contains(r.t, call("ListQueueTags", ""), `"team":"shop"`)
	require.Contains(r.t, call("GetQueueAttributes", `,"AttributeNames":["RedrivePolicy"]`), "failed.fifo")
	received := call("ReceiveMessage", `,"MaxNumberOfMessages":10,"MessageAttributeNames":["All"]`)
	require.Regexp(r.t, `(?s)"mail 1".*"mail 2"`, received)
	require.Contains(r.t, received, `"DataType":"Number"`)
}

// post sends a request to the port --api, and returns the body of the answer.
func (r *recording) post(path string, header http.Header, body string) string {
	r.t.Helper()
	request, err := http.NewRequestWithContext(r.t.Context(), http.MethodPost, "http://"+r.api+path, strings.NewReader(body))
	require.NoError(r.t, err)
	request.Header, request.Close = header, true
	response, err := http.DefaultClient.Do(request)
	require.NoError(r.t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(r.t, err)
	require.Less(r.t, response.StatusCode, 300, string(text))
	return string(text)
}

// releasesWithData are the releases whose data directories are recorded, each with both logStores.
var (
	releasesWithData = []string{"a5fe9ad", "80cf660b", "3b8d04a4", "0ea65b3a", "0064380b", "d99f8c0c", "88edaa1e", "3226c39e", "f0fe39af", "c39d8892"}
	logStores        = [2]string{"wal", "boltdb"}
)

// A data directory of a released build opens completely: every queue and topic has its settings
// and counts, its messages can be consumed, and its users have their rights. This holds after the
// machine version was raised, and for a cluster that is recovered from the directory. Older releases
// are recovered with one store here, and with the other in make test-long.
func TestReleasedDataFoldersOpen(t *testing.T) {
	t.Parallel()
	for i, commit := range releasesWithData {
		for k, store := range logStores {
			t.Run(commit+" "+store, func(t *testing.T) {
				t.Parallel()
				openReleased(unpack(t, commit, store))
			})
			if k == i%2 || i == len(releasesWithData)-1 {
				t.Run(commit+" "+store+" recovered", func(t *testing.T) { recoverReleased(t, commit, store) })
			}
		}
	}
}

func recoverReleased(t *testing.T, commit, store string) {
	t.Parallel()
	r := unpack(t, commit, store)
	got := ferry(t, nil, "", "cluster", "recover", "--force", "--data", filepath.Join(r.directory, store))
	require.Equal(t, ExitOK, got.code, got.err)
	r.recovered = true
	openReleased(r)
}

// awaitRecovery waits until the new generation of the shard main is open. With no lost node, the old
// generation may lead for a moment before, and main has no leader between the two.
func (r *recording) awaitRecovery() {
	r.t.Helper()
	require.EventuallyWithT(r.t, func(t *assert.CollectT) {
		var c view.Cluster
		got := r.as("ops", "cluster", "status", "-o", "json")
		require.NoError(t, json.Unmarshal([]byte(got.out), &c), got.err)
		require.NotEmpty(t, c.Shards)
		main := c.Shards[0]
		require.True(t, main.Generation > 0 && main.State == transport.ShardOpen && main.Leader != "", "%+v", main)
	}, time.Minute, 50*time.Millisecond)
}

// awaitNewestVersion waits until every shard has a leader and the newest machine version.
func (r *recording) awaitNewestVersion() {
	r.t.Helper()
	awaitVersion(r.t, machine.VersionCurrent, func() ran { return r.as("ops", "cluster", "status", "-o", "json") })
}

// awaitVersion waits until every shard in the JSON of ferry cluster status has a leader and a machine version.
func awaitVersion(t *testing.T, v machine.Version, status func() ran) (c view.Cluster) {
	t.Helper()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		got := status()
		require.NoError(t, json.Unmarshal([]byte(got.out), &c), got.err)
		require.NotEmpty(t, c.Groups)
		for _, g := range c.Groups {
			require.True(t, g.Leader != "" && g.MachineVersion == int(v), "%+v", g)
		}
	}, time.Minute, 50*time.Millisecond)
	return c
}

func openReleased(r *recording) {
	t := r.t
	r.node.args = append(r.node.args, "--node", "n1", "--data", filepath.Join(r.directory, r.store), "--log-store", r.store)
	for _, check := range []func(){r.requireLists, r.requireContents} { // the second start reads what this build has written
		p := r.node.start(t)
		if r.recovered && r.hasShards() {
			r.awaitRecovery()
		}
		r.awaitNewestVersion()
		check()
		require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
		require.Equal(t, ExitOK, p.exit(t), p.err.String())
	}
}

// A backup of a released build is restored with its queues, topics, messages and users.
func TestReleasedBackupIsRestored(t *testing.T) {
	t.Parallel()
	for _, commit := range []string{"80cf660b", "3b8d04a4", "0ea65b3a", "0064380b", "d99f8c0c", "88edaa1e", "3226c39e", "f0fe39af", "c39d8892"} {
		t.Run(commit, func(t *testing.T) { restoreReleased(unpack(t, commit, "wal")) })
	}
}

// The same holds after a split, which changes only the shards of the names.
func TestReleasedBackupIsSplitAndRestored(t *testing.T) {
	t.Parallel()
	ofVersion3 := []string{"a=backlog,rebuilds,reports,mail.fifo,failed.fifo", "b=orders,bills,audit,stopped,full", "c=billing.in", "d=clicks",
		"e=tasks,rest,shop,unbound,amq.match," + vhost.Default.Map("retry@shop")}
	ofVersion4 := append([]string{"f=vhost.store.>,large,imports,parked"}, ofVersion3...)
	ofVersion5 := append([]string{"g=vhost.safe.>,app-in", "h=parts,parts-by-header,part-1,part-2"}, ofVersion4...)
	ofVersion9 := append([]string{"i=broken,metered,visible", "j=packed"}, ofVersion5...)
	for commit, shards := range map[string][]string{
		"80cf660b": {"a=backlog,full", "b=orders,bills,audit,stopped"},
		"3b8d04a4": ofVersion3,
		"0ea65b3a": ofVersion4,
		"0064380b": ofVersion5,
		"d99f8c0c": ofVersion5,
		"88edaa1e": ofVersion5,
		"3226c39e": append([]string{"i=broken,metered,visible"}, ofVersion5...),
		"f0fe39af": ofVersion9,
		"c39d8892": append([]string{"k=news,news-all,news-large,news-paid,steps.fifo,steps-all.fifo,repeated.fifo"}, ofVersion9...),
	} {
		t.Run(commit, func(t *testing.T) {
			r := unpack(t, commit, "wal")
			r.newShards = shards
			restoreReleased(r)
			require.Regexp(t, `Shard: +a\b`, r.ok("queue", "show", "backlog"))
		})
	}
}

func restoreReleased(r *recording) {
	t := r.t
	r.restored = true
	packed, err := os.Open(released(r.commit, "wal.ferry.gz"))
	require.NoError(t, err)
	defer packed.Close()
	z, err := gzip.NewReader(packed)
	require.NoError(t, err)
	content, err := io.ReadAll(z)
	require.NoError(t, err)
	path := filepath.Join(r.directory, "backup.ferry")
	require.NoError(t, os.WriteFile(path, content, 0o600))
	if len(r.newShards) > 0 {
		args := []string{"backup", "split", path, path + ".split", "--force"}
		for _, shard := range r.newShards {
			args = append(args, "--shard", shard)
		}
		r.ok(args...)
		path += ".split"
	}

	r.node.start(t)
	for _, args := range [][]string{{"backup", "show", path}, {"backup", "restore", path, "--access"}} {
		got := ferry(t, map[string]string{"FERRY_URL": r.node.url}, "", args...)
		// On a slow machine, the restored users end this anonymous login between two requests for the result.
		want := ExitOK
		if strings.Contains(got.err, "outcome unknown: this login has ended") {
			want = ExitUnknown
		}
		require.Equal(t, want, got.code, got.err)
	}
	r.awaitNewestVersion()
	r.requireLists()
	r.requireContents()
}

// lasting returns the fields of a list that do not change with time, by name: all, or
// those that the released build had.
func lasting(t *testing.T, list []byte, known map[string]map[string]any) map[string]map[string]any {
	t.Helper()
	var all []map[string]any
	require.NoError(t, json.Unmarshal(list, &all))
	out := map[string]map[string]any{}
	for _, x := range all {
		name := x["name"].(string)
		if ready, some := x["ready"].(float64); some { // leases of a consumer that is gone return
			x["held"] = ready + x["leased"].(float64)
		}
		passing := []string{"ready", "leased", "consumers", "consumers_detached", "dedup_ids", "polled"}
		switch name {
		case "clicks", "clicks.dlq": // a backup has only the definition of a memory queue
			passing = append(passing, "incarnation", "held", "bytes", "published", "oldest_ready")
		case "audit": // the end of its killed consumer delays one message for a second
			if retrying, some := x["retrying"].(float64); some {
				x["held"], x["retrying"] = x["held"].(float64)+retrying, 0.0
			}
		case "vhost.safe.failing", "vhost.safe.probing": // their retries and pauses end: see requireProtection
			x["held"], x["retrying"] = x["held"].(float64)+x["retrying"].(float64), 0.0
			passing = append(passing, "breaker", "oldest_ready")
		case "vhost.store.expiring": // the leader removes its TTL: see requireInterruptedWork
			passing = append(passing, "ttl_ms")
		case "vhost.store.again": // the copy replaces the job whose worker is gone
			passing = append(passing, "held", "scheduled", "bytes")
		case "billing.in", "repeated.fifo": // a restore ends the take of its oldest message
			passing = append(passing, "oldest_ready")
		case "leap", "ticks": // a running schedule and its topic
			passing = append(passing, "next", "sent", "missed", "published")
		}
		for _, field := range passing {
			delete(x, field)
		}
		for field := range x {
			if _, some := known[name][field]; known != nil && !some {
				delete(x, field)
			}
		}
		out[name] = x
	}
	return out
}

func lastLine(text string) string {
	for i := len(text) - 2; i >= 0; i-- {
		if text[i] == '\n' {
			return text[i+1:]
		}
	}
	return text
}
