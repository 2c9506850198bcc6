package design

import (
	"fmt"
	"go/format"
	"strconv"
	"strings"
	"text/template"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/settingtable"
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
func Options(s client.QueueSettings) []Option { return optionsOf(&settings.Queue{QueueSettings: s}) }

// Options returns the settings of the setup that differ from the defaults.
func (s *Setup) Options() []Option { return optionsOf(s.queue(s.Settings)) }

// queue returns some settings together with the quota of the setup.
func (s *Setup) queue(set client.QueueSettings) *settings.Queue {
	q := &settings.Queue{QueueSettings: set}
	if s.DispatchQuota.IsQuota() {
		settings.DispatchRate.Set(q, s.DispatchQuota)
	}
	return q
}

func optionsOf(q *settings.Queue) (all []Option) {
	for _, one := range settings.WithoutOptions() {
		if !one.In(q).IsZero() {
			all = append(all, optionOf(one, q))
		}
	}
	return all
}

func optionOf(s *settings.Setting, q *settings.Queue) Option {
	v := s.Get(q)
	o := Option{Flag: s.Flag, Value: s.Format(v), field: s.Go}
	switch {
	case s.Kind == settingtable.Switch:
		o.Value, o.code = "", "true"
	case s.Kind == settingtable.Duration:
		o.Value, o.code = durationText(v.(time.Duration)), durationCode(v.(time.Duration))
	case s.Kind == settingtable.Size:
		o.code = sizeCode(v.(uint64))
	case s.Kind == settingtable.Word: // such as client.GroupPark
		prefix, _, _ := strings.Cut(s.Flag, "-")
		o.code = constant(prefix, fmt.Sprint(s.In(q)))
	case o.Value == s.None: // such as client.FailureLimitUnlimited
		o.code = constant(s.Flag, s.None)
	default:
		o.code = strings.ReplaceAll(withCommas(o.Value), ",", "_")
	}
	return o
}

func sizeCode(v uint64) string {
	shift := 0
	for shift < 30 && v>>shift%1024 == 0 {
		shift += 10
	}
	code := strconv.FormatUint(v>>shift, 10)
	if shift > 0 {
		code += fmt.Sprintf(" << %d", shift)
	}
	return code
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

// constant returns the name of a constant of package client, for words with dashes between them.
func constant(prefix, word string) string {
	code := "client."
	for part := range strings.SplitSeq(prefix+"-"+word, "-") {
		code += strings.ToUpper(part[:1]) + part[1:]
	}
	return code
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

// Commands returns the commands that create the queue, and its topic and history if it has them.
func (s *Setup) Commands() []string {
	if h := s.History(); h != nil {
		return append(s.queueCommands(), h.command(h.Source))
	}
	return s.queueCommands()
}

func (s *Setup) queueCommands() []string {
	set, topic := s.split()
	if s.Topic() == "" {
		return []string{withOptions(remedy.Ferry("queue create", s.Queue), s.Options())}
	}
	subscribe := remedy.Ferry("topic subscribe", s.Topic(), s.Queue)
	if s.required() {
		subscribe = subscribe.Flag("--required")
	}
	return []string{withOptions(remedy.Ferry("topic create", s.Topic()), Options(topic)), withOptions(subscribe, optionsOf(s.queue(set)))}
}

// split returns the settings of the queue, and those of its topic if it has one.
func (s *Setup) split() (queue, topic client.QueueSettings) {
	queue = s.Settings
	if s.Topic() != "" {
		topic = client.QueueSettings{Dedup: queue.Dedup, DedupCapacity: queue.DedupCapacity, Durability: queue.Durability}
		queue.Dedup, queue.DedupCapacity = 0, 0
	}
	return queue, topic
}

func (s *Setup) required() bool { return s.Needs.Loss == LossNone }

func withOptions(c *remedy.Command, options []Option) string {
	for _, o := range options {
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
	quota := ""
	if r := s.DispatchQuota; r.IsQuota() {
		set.DispatchRate, quota = 0, fmt.Sprintf("DispatchQuota: client.Per%s(%d)", map[uint32]string{60: "Minute", 3600: "Hour"}[r.Seconds], r.Count)
	}
	queue, topic, answer := literal(set), literal(ofTopic), s.Needs.Answer == Yes
	message, parameters := s.message()
	var text strings.Builder
	err := program.Execute(&text, map[string]any{
		"Queue": s.Queue, "Topic": s.Topic(), "Required": s.required(), "Processes": s.Processes,
		"Settings": queue, "TopicSettings": topic, "Time": answer || strings.Contains(queue+topic, "time."),
		"Concurrency": s.Concurrency, "Prefetch": s.Prefetch, "Message": message, "Parameters": parameters,
		"Acks": s.Needs.Acks(), "Confirm": s.required(), "Quota": quota,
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
		Settings: client.QueueSettings{ {{- .Settings -}} },{{if .Quota}}
		Rules: client.QueueRules{ {{- .Quota -}} },{{end}}
	})
{{- else if .Quota}}
	_, err := conn.CreateQueueWithOptions(ctx, "{{.Queue}}", client.QueueSettings{ {{- .Settings -}} }, client.QueueOptions{ {{- .Quota -}} })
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
