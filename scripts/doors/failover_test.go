package doors

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

const (
	loadMessages = 10_000
	loadWorkers  = 3 // so that some are connected to the leader, and some to followers
)

// load is a cluster behind a load balancer, with the queue "load". Its messages are the numbers below
// loadMessages.
type load struct {
	*site
	leader   *nodes.Node
	endpoint string
	queueURL string
}

func startLoad(t *testing.T) load {
	l := load{site: startServers(t, false)}
	l.leader = l.cluster.SettledLeader(t, l.admin)
	l.endpoint, _ = balance(t, l.api...)
	// The messages of an answer that is lost with the leader come back after this time.
	l.queueURL = createQueue(t, newSDK(t, l.endpoint, "", devKeys), "load", map[string]string{"VisibilityTimeout": "20"})
	return l
}

// progress counts the lines "sent N" and the different lines "received N" of an output.
func progress(output string) (sent, received int) {
	var seen [loadMessages]bool
	for line := range strings.Lines(output) {
		what, number, _ := strings.Cut(strings.TrimSpace(line), " ")
		n, err := strconv.Atoi(number)
		switch {
		case err != nil || n < 0 || n >= loadMessages || !strings.HasSuffix(line, "\n"):
		case what == "sent":
			sent++
		case what == "received" && !seen[n]:
			seen[n] = true
			received++
		}
	}
	return sent, received
}

// killLeaderAndCount kills the leader while messages are on their way, and waits until all of them are
// received and deleted.
func (l load) killLeaderAndCount(t *testing.T, output func() string) {
	most, grew := 0, time.Now()
	for range time.Tick(5 * poll) {
		sent, received := progress(output())
		if l.leader.Running() && received >= loadMessages/20 {
			require.NoError(t, l.leader.Kill())
			t.Logf("killed the leader after %d messages were sent and %d received", sent, received)
			require.Less(t, received, loadMessages, "too late")
		}
		if sent == loadMessages && received == loadMessages {
			break
		}
		if sent+received > most {
			most, grew = sent+received, time.Now()
		}
		require.True(t, time.Since(grew) < patience && !t.Failed(), "%d messages were sent and %d received", sent, received)
	}
	l.awaitMessages(t, "load", 0)
}

func outputOf(all ...program) func() string {
	return func() (text string) {
		for _, p := range all {
			output := p.output()
			text += output[:strings.LastIndex(output, "\n")+1]
		}
		return text
	}
}

func TestBoto3LosesNothingWithTheLeader(t *testing.T) {
	t.Parallel()
	l := startLoad(t)
	run := func(role string) program {
		return start(t, []string{"FERRY_ENDPOINT=" + l.endpoint}, python, "testdata/load_boto3.py", role, l.queueURL, strconv.Itoa(loadMessages))
	}
	var all []program
	for range loadWorkers {
		all = append(all, run("receive"))
	}
	sender := run("send")
	l.killLeaderAndCount(t, outputOf(append(all, sender)...))
	assert.NoError(t, sender.wait(t))
	for _, receiver := range all {
		assert.True(t, receiver.Running(), "an error has ended a receiver")
	}
}

func TestCeleryLosesNothingWithTheLeader(t *testing.T) {
	t.Parallel()
	l := startLoad(t)
	env := []string{"FERRY_ENDPOINT=" + l.endpoint, "PYTHONPATH=testdata"}
	var workers, senders []program
	for i := range loadWorkers {
		workers = append(workers, start(t, env, python, "-m", "celery", "-A", "load_celery", "worker", "--concurrency", "1"))
		senders = append(senders, start(t, env, python, "testdata/load_celery.py", strconv.Itoa(i), strconv.Itoa(loadMessages), strconv.Itoa(loadWorkers)))
	}
	l.killLeaderAndCount(t, outputOf(slices.Concat(workers, senders)...))
	for _, sender := range senders {
		assert.NoError(t, sender.wait(t))
	}
}

// lines is the output of goroutines.
type lines struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lines) add(what string, number *string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text.WriteString(what + " " + aws.ToString(number) + "\n")
}

func (l *lines) output() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func TestGoSDKLosesNothingWithTheLeader(t *testing.T) {
	t.Parallel()
	l, out := startLoad(t), new(lines)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	repeat := func(first, step int, f func(*sqs.Client, int) error) {
		sdk := newSDK(t, l.endpoint, "", devKeys)
		running.Go(func() {
			for n := first; n < loadMessages; n += step {
				if err := f(sdk, n); ctx.Err() != nil || !assert.NoError(t, err) {
					return
				}
			}
		})
	}
	for i := range loadWorkers {
		repeat(10*i, 10*loadWorkers, func(sdk *sqs.Client, n int) error { return l.sendTen(ctx, sdk, n, out) })
	}
	for range loadWorkers {
		repeat(0, 1, func(sdk *sqs.Client, _ int) error { return l.receiveTen(ctx, sdk, out) })
	}
	l.killLeaderAndCount(t, out.output)
}

func (l load) sendTen(ctx context.Context, sdk *sqs.Client, first int, out *lines) error {
	batch := &sqs.SendMessageBatchInput{QueueUrl: &l.queueURL}
	for n := first; n < first+10; n++ {
		number := aws.String(strconv.Itoa(n))
		batch.Entries = append(batch.Entries, types.SendMessageBatchRequestEntry{Id: number, MessageBody: number})
	}
	answer, err := sdk.SendMessageBatch(ctx, batch)
	if err != nil {
		return err
	}
	for _, entry := range answer.Failed { // an SDK repeats only whole requests
		if _, err := sdk.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: &l.queueURL, MessageBody: entry.Id}); err != nil {
			return err
		}
	}
	for _, entry := range batch.Entries {
		out.add("sent", entry.Id)
	}
	return nil
}

func (l load) receiveTen(ctx context.Context, sdk *sqs.Client, out *lines) error {
	answer, err := sdk.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: &l.queueURL, MaxNumberOfMessages: 10, WaitTimeSeconds: 1})
	if err != nil || len(answer.Messages) == 0 {
		return err
	}
	batch := &sqs.DeleteMessageBatchInput{QueueUrl: &l.queueURL}
	for i, m := range answer.Messages {
		out.add("received", m.Body)
		batch.Entries = append(batch.Entries, types.DeleteMessageBatchRequestEntry{Id: aws.String(strconv.Itoa(i)), ReceiptHandle: m.ReceiptHandle})
	}
	_, err = sdk.DeleteMessageBatch(ctx, batch)
	return err
}
