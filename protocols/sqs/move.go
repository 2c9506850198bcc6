package sqs

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	maxMoveRate        = 500 // messages a second
	maxTaskHandleBytes = 1 << 10
)

// taskHandle names a task. As in SQS, callers get it as JSON in base64.
type taskHandle struct {
	ID     string `json:"taskId"`
	Source string `json:"sourceArn"`
}

func (h taskHandle) String() string {
	text, _ := json.Marshal(h) // two strings
	return base64.StdEncoding.EncodeToString(text)
}

func parseTaskHandle(text string) (h taskHandle, _ error) {
	b, err := base64.StdEncoding.DecodeString(text[:min(len(text), maxTaskHandleBytes)])
	if err != nil || json.Unmarshal(b, &h) != nil || h.ID == "" || h.Source == "" {
		return h, wire.InvalidParameterValue.Errorf("%.80q is not a TaskHandle: ListMessageMoveTasks has that of a running task", text)
	}
	return h, nil
}

// queueOfARN returns the queue that a parameter names, if the user has these rights on it.
func (c *call) queueOfARN(parameter, arn string, verbs ...access.Verb) (q client.QueueInfo, err error) {
	name, ok := nameInARN(arn)
	if !ok {
		return q, wire.InvalidParameterValue.Errorf("%s must be the QueueArn of a queue, unlike %.200q", parameter, arn)
	}
	if q, err = c.conn.Queue(c.context(), name); errors.Is(err, client.ErrNotFound) {
		err = wire.ResourceNotFound.Errorf("%s: the queue %q does not exist", parameter, name)
	}
	if err == nil && len(verbs) > 0 {
		err = checkRights(c.context(), c.conn, name, verbs...)
	}
	return q, err
}

// checkRights foresees a denial. It protects nothing: the broker checks each operation.
func checkRights(ctx context.Context, conn *client.Conn, queue string, verbs ...access.Verb) error {
	id, err := conn.Identity(ctx)
	for _, v := range verbs {
		if id.Rights != nil && !id.Rights.May(v, queue) {
			return wire.AccessDenied.Errorf("user %s lacks the right %v on %q", id.User, v, queue)
		}
	}
	return err
}

type startMoveInput struct {
	Source      string `json:"SourceArn"`
	Destination string `json:"DestinationArn"`
	Rate        *int   `json:"MaxNumberOfMessagesPerSecond"`
}

type taskRef struct{ TaskHandle string }

func startMessageMoveTask(c *call, in *startMoveInput) (any, error) {
	if err := inRange("MaxNumberOfMessagesPerSecond", in.Rate, 1, maxMoveRate); err != nil {
		return nil, err
	}
	q, err := c.moveSource(in.Source)
	if err != nil {
		return nil, err
	}
	to, err := c.moveDestination(&q, in.Destination)
	if err != nil {
		return nil, err
	}
	var id [16]byte
	rand.Read(id[:])
	t := &moveTask{
		id: hex.EncodeToString(id[:]), source: q.Name, Status: statusRunning, Destination: in.Destination, Rate: *cmp.Or(in.Rate, new(0)),
		Total: int64(q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked), Started: time.Now().UnixMilli(),
	}
	o := client.RedriveOptions{From: q.Name, To: to, Rate: float64(t.Rate), Limit: int(t.Total), Reset: true, InOrder: isFIFO(q.Name)}
	return &taskRef{taskHandle{t.id, in.Source}.String()}, c.request.Go(taskBytes,
		func() error { return t.begin(c.context(), c.conn) },
		func(ctx context.Context, conn *client.Conn) { t.run(ctx, conn, o) })
}

// moveSource returns the source of a task, which must be a dead-letter queue.
func (c *call) moveSource(arn string) (client.QueueInfo, error) {
	q, err := c.queueOfARN("SourceArn", arn, append(access.MoveVerbs(), access.Look)...)
	switch {
	case err != nil:
		return q, err
	case q.DeadLetter == "": // it cannot have labels
		return q, wire.UnsupportedOperation.Errorf("a built-in dead-letter queue has no tasks: use %s --all --reset", remedy.Ferry("dlq redrive", q.Name))
	case q.ForwardedLetters > 0:
		return q, nil
	}
	sources, _, err := c.sourcesOf(q.Name, paging{MaxResults: new(1)})
	if err == nil && len(sources) == 0 {
		err = wire.InvalidParameterValue.Errorf("SourceArn must be a dead-letter queue, and no %s names %q", attrRedrive, q.Name)
	}
	return q, err
}

// moveDestination returns the name in DestinationArn, or "" if each message returns to its own queue.
func (c *call) moveDestination(source *client.QueueInfo, arn string) (string, error) {
	if arn == "" {
		return "", nil
	}
	q, err := c.queueOfARN("DestinationArn", arn, access.Publish)
	if err == nil && !canMove(source, &q) {
		err = wire.InvalidParameterValue.Errorf("DestinationArn must be another queue of the same type (FIFO or standard) and shard as %q", source.Name)
	}
	return q.Name, err
}

func canMove(from, to *client.QueueInfo) bool {
	return to.Name != from.Name && to.DeadLetter != "" && isFIFO(to.Name) == isFIFO(from.Name) &&
		api.ShardName(to.Shard) == api.ShardName(from.Shard)
}

type listMovesInput struct {
	Source     string `json:"SourceArn"`
	MaxResults *int
}

type movedCount struct {
	Moved *int64 `json:"ApproximateNumberOfMessagesMoved"`
}

type listedTask struct {
	taskRef
	startMoveInput
	movedCount
	Total                 *int64 `json:"ApproximateNumberOfMessagesToMove"`
	Status, FailureReason string
	StartedTimestamp      int64
}

type listMovesResult struct {
	Results []listedTask `query:"ListMessageMoveTasksResultEntry"`
}

func (c *call) tasksOf(arn string, verbs ...access.Verb) ([]*moveTask, error) {
	q, err := c.queueOfARN("SourceArn", arn, verbs...)
	if err != nil {
		return nil, err
	}
	return readTasks(c.context(), c.conn, q.Name)
}

func listMessageMoveTasks(c *call, in *listMovesInput) (any, error) {
	if err := inRange("MaxResults", in.MaxResults, 1, keptTasks); err != nil {
		return nil, err
	}
	tasks, err := c.tasksOf(in.Source)
	result := &listMovesResult{[]listedTask{}}
	for _, t := range tasks[:min(len(tasks), *cmp.Or(in.MaxResults, new(1)))] {
		l := listedTask{Total: &t.Total, Status: t.Status, FailureReason: t.Failure, StartedTimestamp: t.Started}
		l.Source, l.Destination, l.Moved = in.Source, t.Destination, &t.Moved
		if t.Rate != 0 {
			l.Rate = &t.Rate
		}
		if t.Status == statusRunning {
			l.TaskHandle = taskHandle{t.id, in.Source}.String()
		}
		result.Results = append(result.Results, l)
	}
	return result, err
}

func cancelMessageMoveTask(c *call, in *taskRef) (any, error) {
	h, err := parseTaskHandle(in.TaskHandle)
	if err != nil {
		return nil, err
	}
	tasks, err := c.tasksOf(h.Source, access.Manage)
	if err != nil {
		return nil, err
	}
	t := taskWithID(tasks, h.ID)
	if t == nil || !t.active() {
		return nil, wire.ResourceNotFound.Errorf("the task has ended, or does not exist")
	}
	change := client.OptionsChange{SetLabels: map[string]string{t.label() + cancelSuffix: ""}}
	return &movedCount{&t.Moved}, changeLabels(c.context(), c.conn, t.source, change)
}
