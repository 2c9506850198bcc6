package design

import (
	"fmt"
	"go/format"
	"strconv"
	"strings"
	"text/template"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
)

// Option is a setting of a queue that differs from the default.
type Option struct {
	Flag  string // of `ferry queue create`
	Value string // "" for a flag without a value
	field string // of client.QueueSettings
	code  string // its value in Go
}

// Options returns the settings that differ from the defaults.
func Options(s client.QueueSettings) []Option {
	var o options
	addNumber(&o, "max-messages", "MaxMessages", s.MaxMessages)
	o.size("max-bytes", "MaxBytes", s.MaxBytes)
	addWord(&o, "overflow", "Overflow", "Overflow", s.Overflow)
	o.numberOr("failure-limit", "FailureLimit", s.FailureLimit, client.FailureLimitUnlimited, "unlimited", "client.FailureLimitUnlimited")
	o.duration("lease", "Lease", s.Lease)
	addNumber(&o, "dlq-max-messages", "DLQMessages", s.DLQMessages)
	o.size("dlq-max-bytes", "DLQBytes", s.DLQBytes)
	o.duration("ttl", "TTL", s.TTL)
	o.flag("expired-to-dlq", "ExpiredDead", s.ExpiredDead)
	addWord(&o, "retry", "Retry.Kind", "Retry", s.Retry.Kind)
	o.duration("retry-base", "Retry.Base", s.Retry.Base)
	o.duration("retry-max", "Retry.Max", s.Retry.Max)
	addNumber(&o, "retry-factor", "Retry.Factor", s.Retry.Factor)
	o.numberOr("starvation-guard", "StarvationGuard", s.StarvationGuard, client.StarvationGuardOff, "off", "client.StarvationGuardOff")
	addWord(&o, "group-failure", "GroupFailure", "Group", s.GroupFailure)
	if s.GroupFailure == client.GroupDead {
		o[len(o)-1].Value = "dlq-group" // the flag says where the group goes
	}
	addNumber(&o, "group-batch", "GroupBatch", s.GroupBatch)
	o.flag("exclusive", "Exclusive", s.Exclusive)
	o.flag("fair", "Fair", s.Fair)
	o.duration("dedup-window", "Dedup", s.Dedup)
	addNumber(&o, "dedup-capacity", "DedupCapacity", s.DedupCapacity)
	o.flag("breaker", "Breaker", s.Breaker)
	addNumber(&o, "dispatch-rate", "DispatchRate", s.DispatchRate)
	addNumber(&o, "dispatch-burst", "DispatchBurst", s.DispatchBurst)
	addWord(&o, "durability", "Durability", "Durability", s.Durability)
	return o
}

type options []Option

func (o *options) add(flag, value, field, code string) {
	*o = append(*o, Option{flag, value, field, code})
}

func addNumber[T int | uint64](o *options, flag, field string, v T) {
	if v != 0 {
		text := strconv.FormatInt(int64(v), 10)
		o.add(flag, text, field, strings.ReplaceAll(withCommas(text), ",", "_"))
	}
}

func (o *options) numberOr(flag, field string, v, special int, word, code string) {
	if v == special {
		o.add(flag, word, field, code)
		return
	}
	addNumber(o, flag, field, v)
}

func (o *options) size(flag, field string, v uint64) {
	if v == 0 {
		return
	}
	shift := 0
	for shift < 30 && v>>shift%1024 == 0 {
		shift += 10
	}
	code := strconv.FormatUint(v>>shift, 10)
	if shift > 0 {
		code += fmt.Sprintf(" << %d", shift)
	}
	o.add(flag, sizeText(v), field, code)
}

func (o *options) flag(flag, field string, v bool) {
	if v {
		o.add(flag, "", field, "true")
	}
}

func (o *options) duration(flag, field string, v time.Duration) {
	if v != 0 {
		o.add(flag, durationText(v), field, durationCode(v))
	}
}

func durationCode(d time.Duration) string {
	for _, u := range []struct {
		size time.Duration
		name string
	}{{time.Hour, "Hour"}, {time.Minute, "Minute"}, {time.Second, "Second"}, {time.Millisecond, "Millisecond"}} {
		if d%u.size == 0 {
			return fmt.Sprintf("%d * time.%s", d/u.size, u.name)
		}
	}
	return strconv.FormatInt(int64(d), 10)
}

// addWord adds a policy. Its constants in package client begin with prefix and end with its name.
func addWord[T interface {
	~uint8
	String() string
}](o *options, flag, field, prefix string, v T) {
	if v == 0 {
		return
	}
	code := "client." + prefix
	for _, part := range strings.Split(v.String(), "-") {
		code += strings.ToUpper(part[:1]) + part[1:]
	}
	o.add(flag, v.String(), field, code)
}

// Topic returns the name of the queue's topic, "" if it has none.
func (s *Setup) Topic() string {
	if s.Needs.To != ToMany {
		return ""
	}
	return s.Queue + "-events"
}

// ShardHint says how the topic gets into the shard of the queue. It is "" without a topic.
func (s *Setup) ShardHint() string {
	if s.Topic() == "" {
		return ""
	}
	return fmt.Sprintf("If the cluster has shards, first give the topic to the shard of %s: `%v`.",
		s.Queue, remedy.Ferry("shard assign", "SHARD", s.Topic()))
}

// Commands returns the commands that create the queue, and its topic if it has one.
func (s *Setup) Commands() []string {
	set, topic := s.split()
	if s.Topic() == "" {
		return []string{withOptions(remedy.Ferry("queue create", s.Queue), set)}
	}
	subscribe := remedy.Ferry("topic subscribe", s.Topic(), s.Queue)
	if s.required() {
		subscribe = subscribe.Flag("--required")
	}
	return []string{withOptions(remedy.Ferry("topic create", s.Topic()), topic), withOptions(subscribe, set)}
}

// split returns the settings of the queue, and those of its topic if it has one.
func (s *Setup) split() (queue, topic client.QueueSettings) {
	if queue = s.Settings; s.Topic() != "" {
		topic = client.QueueSettings{Dedup: queue.Dedup, DedupCapacity: queue.DedupCapacity, Durability: queue.Durability}
		queue.Dedup, queue.DedupCapacity = 0, 0
	}
	return queue, topic
}

func (s *Setup) required() bool { return s.Needs.Loss == LossNone }

func withOptions(c *remedy.Command, set client.QueueSettings) string {
	for _, o := range Options(set) {
		if o.Value == "" {
			c = c.Flag("--" + o.Flag)
		} else {
			c = c.Flag("--"+o.Flag, o.Value)
		}
	}
	return c.String()
}

// Program returns a Go program that creates the queue and consumes it. It is one of the
// processes of the setup.
func (s *Setup) Program() string {
	set, ofTopic := s.split()
	settings, topic, answer := literal(set), literal(ofTopic), s.Needs.Answer == Yes
	message, parameters := s.message()
	var text strings.Builder
	err := program.Execute(&text, map[string]any{
		"Queue": s.Queue, "Topic": s.Topic(), "Required": s.required(), "Processes": s.Processes,
		"Settings": settings, "TopicSettings": topic, "Time": answer || strings.Contains(settings+topic, "time."),
		"Concurrency": s.Concurrency, "Prefetch": s.Prefetch, "Message": message, "Parameters": parameters,
		"Acks": s.Needs.Acks(), "Confirm": s.required(),
		"Answer": answer, "NoRetry": s.Needs.Twice == No, "Downstream": s.Needs.DownstreamAway > 0,
	})
	if err != nil {
		panic(err) // the template does not fit its data
	}
	code, err := format.Source([]byte(text.String()))
	if err != nil {
		panic(err)
	}
	return string(code)
}

// message returns the fields of a published message, and the parameters that they need.
func (s *Setup) message() (fields, parameters string) {
	n := s.Needs.complete()
	fields = "Body: body"
	switch n.Order {
	case OrderGroup:
		fields += ", GroupKey: group"
		parameters += ", group string"
	case OrderAll:
		fields += `, GroupKey: "all"`
	case OrderTenants:
		fields += ", Tenant: tenant"
		parameters += ", tenant string"
	case OrderUrgent:
		fields += ", Priority: client.Priority(9)"
	}
	if s.Settings.Dedup > 0 {
		fields += ", DedupID: id"
		parameters += ", id string"
	}
	return fields, parameters
}

// literal returns the fields of a composite literal with the settings.
func literal(s client.QueueSettings) string {
	var fields, retry strings.Builder
	for _, o := range Options(s) {
		if field, ok := strings.CutPrefix(o.field, "Retry."); ok {
			fmt.Fprintf(&retry, "%s: %s, ", field, o.code)
			continue
		}
		fmt.Fprintf(&fields, "%s: %s,\n", o.field, o.code)
	}
	if retry.Len() > 0 {
		fmt.Fprintf(&fields, "Retry: client.RetryPolicy{%s},\n", strings.TrimSuffix(retry.String(), ", "))
	}
	if fields.Len() == 0 {
		return ""
	}
	return "\n" + fields.String()
}

var program = template.Must(template.New("program").Parse(`// This program consumes the queue {{.Queue}}. Run {{.Processes}} processes of it.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"{{if .Time}}
	"time"{{end}}

	"github.com/ferrymq/ferrymq/client"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

// run processes messages until ctx ends.
func run(ctx context.Context) error {
	url, credentials := os.Getenv("FERRY_URL"), os.Getenv("FERRY_CREDENTIALS")
	if url == "" && credentials == "" {
		url = "ferry://127.0.0.1:7700"
	}
	conn, err := client.Dial(ctx, url, client.WithCredentials(credentials), client.WithName("{{.Queue}}"))
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := create(ctx, conn); err != nil {
		return err
	}
	consumer, err := conn.{{if .Answer}}Respond{{else}}Consume{{end}}(ctx, "{{.Queue}}", handle,
		client.WithConcurrency({{.Concurrency}}), client.WithPrefetch({{.Prefetch}}){{if not .Acks}}, client.WithoutAcks(){{end}})
	if err != nil {
		return err
	}
	<-consumer.Done()
	if ctx.Err() != nil {
		return nil // stopped by a signal
	}
	return consumer.Err()
}

// create creates the queue, unless it exists.
func create(ctx context.Context, conn *client.Conn) error {
{{- if .Topic}}
	if _, err := conn.CreateTopicIfMissing(ctx, "{{.Topic}}", client.TopicSettings{ {{- .TopicSettings -}} }); err != nil {
		return err
	}
	_, err := conn.SubscribeIfMissing(ctx, client.Subscription{
		Topic: "{{.Topic}}", Queue: "{{.Queue}}", Required: {{.Required}},
		Settings: client.QueueSettings{ {{- .Settings -}} },
	})
{{- else}}
	_, err := conn.CreateQueueIfMissing(ctx, "{{.Queue}}", client.QueueSettings{ {{- .Settings -}} })
{{- end}}
	return err
}

{{if .Answer -}}
// handle answers a request.
{{- else -}}
// handle processes a message.
{{- end}}
{{- if .Acks}} After an error, the message is tried again. Return
// client.Permanent(err) if another attempt cannot succeed.
{{- if .Downstream}} Return client.Downstream(err) if
// another service has failed: this does not count as a failure of the message.{{end}}{{end}}
func handle(ctx context.Context, d *client.Delivery) {{if .Answer}}(client.Message, error){{else}}error{{end}} {
	log.Printf("%s: %d bytes", d.ID, len(d.Body)) // your work
	return {{if .Answer}}client.Message{Body: []byte("done")}, {{end}}nil
}

{{if .Answer -}}
// request publishes a request and waits for the answer.
func request(ctx context.Context, conn *client.Conn{{.Parameters}}, body []byte) (*client.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return conn.Request(ctx, "{{.Queue}}", client.Message{ {{- .Message -}} }{{if .NoRetry}}, client.NoRetry(){{end}})
}
{{- else -}}
// publish publishes a message.
func publish(ctx context.Context, conn *client.Conn{{.Parameters}}, body []byte) error {
	{{if .Confirm}}_, err := conn.Publish{{else}}return conn.PublishUnconfirmed{{end}}(ctx, "{{or .Topic .Queue}}", client.Message{ {{- .Message -}} })
	{{- if .Confirm}}
	return err{{end}}
}
{{- end}}
`))
