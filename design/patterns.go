package design

import (
	"errors"
	"slices"
	"strings"
)

// Answers are the answers to Questions. In a Pattern, "" stands for any answer.
type Answers struct {
	Loss   string
	Twice  string
	Order  string
	To     string
	Answer string
}

// Values of Answers.
const (
	Yes = "yes"
	No  = "no"

	LossNone = "none"
	LossSome = "some"

	OrderAny     = "any"
	OrderGroup   = "group"
	OrderAll     = "all"
	OrderUrgent  = "urgent"
	OrderTenants = "tenants"

	ToOne  = "one"
	ToMany = "many"
)

// Question is one of the questions that lead to a pattern.
type Question struct {
	Name    string // of the flag
	Text    string
	Choices []Choice // the first is the default
	at      func(*Answers) *string
}

// Choice is a possible answer.
type Choice struct{ Word, Meaning string }

// Questions are the five questions that lead to a pattern.
var Questions = []Question{
	{"loss", "May a message be lost?", []Choice{
		{LossNone, "no message may be lost"},
		{LossSome, "a few messages may be lost in a failure"},
	}, func(a *Answers) *string { return &a.Loss }},
	{"twice", "May a message be processed twice?", []Choice{
		{Yes, "a repetition is harmless"},
		{No, "a repetition does damage"},
	}, func(a *Answers) *string { return &a.Twice }},
	{"order", "In which order?", []Choice{
		{OrderAny, "roughly as published"},
		{OrderGroup, "in order for each customer, order or device"},
		{OrderAll, "one order for all messages"},
		{OrderUrgent, "urgent messages first"},
		{OrderTenants, "customers take turns"},
	}, func(a *Answers) *string { return &a.Order }},
	{"to", "To one service or to many?", []Choice{
		{ToOne, "each message is work for one of many workers"},
		{ToMany, "each message is news for several services"},
	}, func(a *Answers) *string { return &a.To }},
	{"answer", "Does the sender need an answer?", []Choice{
		{No, "the sender continues without one"},
		{Yes, "the sender waits for the result"},
	}, func(a *Answers) *string { return &a.Answer }},
}

// Pattern is a feature that fits certain answers. It has the commands, the Go call and the way of AMQP
// programs in Markdown.
type Pattern struct {
	If      Answers
	Need    string
	Use     string
	Command string
	Call    string
	AMQP    string // what the program does
	Policy  string // the command for the policy that it needs, in plain text; "" if it needs none
}

// Commands returns each command in Command, in plain text.
func (p Pattern) Commands() (all []string) {
	for i, code := range strings.Split(p.Command, "`") {
		if i%2 == 1 && strings.HasPrefix(code, "ferry ") {
			all = append(all, code)
		}
	}
	return all
}

// retryKeys keep a failing message from holding up its group for ever.
const retryKeys = `{"retry":"exponential","failure-limit":10,"keep-rejected":true}`

// Patterns is the decision table of `ferry choose`. The commands of each row work on an empty cluster.
var Patterns = []Pattern{
	{Answers{Loss: LossNone}, "nothing may be lost",
		"at-least-once: ack a message when its work is done",
		"`ferry queue create orders --if-missing`, `ferry consume orders --follow`",
		"`conn.Consume(ctx, \"orders\", handler)`, or `conn.Messages` and `d.Ack`",
		"publisher confirms, and `basic.ack` when the work is done",
		""},
	{Answers{Loss: LossNone, Twice: No}, "a producer may crash and publish again",
		"a deduplication window",
		"`ferry queue create payments --dedup-window 10m --dedup-capacity 1000000` then `ferry publish payments --dedup-id order-17 'pay 17'`",
		"`client.QueueSettings` with `Dedup` and `DedupCapacity`; `client.Message` with `DedupID`",
		"the header `x-deduplication-header`, and this policy",
		policyCommand("payments", `{"dedup-window":"10m","dedup-capacity":1000000}`)},
	{Answers{Loss: LossNone, Twice: No}, "the same job must not wait twice",
		"unique jobs; with `--unique-replace` the newest one wins",
		"`ferry queue create rebuilds --unique` then `ferry publish rebuilds --dedup-id page-7 'rebuild 7'`",
		"`client.QueueOptions` with `Unique` or `UniqueReplace`; `client.Message` with `DedupID`",
		"the header `x-deduplication-header`, and this policy",
		policyCommand("rebuilds", `{"unique":true}`)},
	{Answers{Loss: LossNone, Twice: No}, "the result of a message is another message",
		"a transaction: ack and publish together",
		"only for programs",
		"`tx.Ack`, `tx.Publish`, `tx.Commit`",
		"`tx.select`, then `basic.publish`, `basic.ack` and `tx.commit` on that channel",
		""},
	{Answers{Loss: LossNone, Twice: No}, "the result is in another system",
		"at-least-once. Let that system recognise the message ID, and refuse old fencing tokens. `--exec` passes them as `FERRY_ID` and `FERRY_TOKEN`",
		"`ferry queue create payments --if-missing`, `ferry reply payments --exec 'echo $FERRY_ID $FERRY_TOKEN'`",
		"`d.ID`, `d.Token`",
		"give each message a `message_id`, and pass it to that system",
		""},
	{Answers{Loss: LossSome, Twice: No}, "a repetition is worse than a loss",
		"at-most-once: a consumer without acks",
		"`ferry queue create pings --if-missing`, `ferry consume pings --no-ack --follow`",
		"`client.WithoutAcks()`",
		"`basic.ack` before the work begins",
		""},
	{Answers{Loss: LossSome, Twice: Yes}, "the producer must not wait, and may lose messages",
		"a publish without confirm",
		"`ferry queue create pings --if-missing`, `ferry publish pings --no-confirm 'ping 17'`",
		"`conn.PublishUnconfirmed`",
		"publish without `confirm.select`",
		""},
	{Answers{Loss: LossSome, Twice: Yes}, "a confirm must not wait for the disks",
		"a memory queue. It loses nothing if a minority crashes. If a majority crashes, the last seconds of publishes and acks are undone",
		"`ferry queue create views --durability memory`",
		"`client.QueueSettings` with `Durability: client.DurabilityMemory`",
		"run the command first, and declare the queue as durable and without arguments",
		""},

	{Answers{Order: OrderAny}, "roughly the order of publishing",
		"nothing: only retries come later",
		"`ferry queue create orders`",
		"`conn.CreateQueue(ctx, \"orders\", client.QueueSettings{})`",
		"declare a durable queue",
		""},
	{Answers{Order: OrderGroup}, "all messages of a customer in order, even if one fails",
		"message groups",
		"`ferry queue create orders --if-missing`, `ferry publish orders --group customer-7 'order 17'`",
		"`client.Message` with `GroupKey`",
		"the header `ferry-group` with the customer. This policy keeps a poison message from stopping its group for ever",
		policyCommand("orders", retryKeys)},
	{Answers{Order: OrderAll}, "one order for everything",
		"one group for all messages",
		"`ferry queue create journal --if-missing`, `ferry publish journal --group all 'entry 17'`",
		"`client.Message` with `GroupKey`",
		"the header `ferry-group` with one value for all. This policy keeps a poison message from stopping the queue for ever",
		policyCommand("journal", retryKeys)},
	{Answers{Order: OrderUrgent}, "urgent messages first",
		"priorities",
		"`ferry queue create orders --if-missing`, `ferry publish orders --priority 9 'order 17'`",
		"`client.Message` with `Priority: client.Priority(9)`",
		"the property `priority`, in a quorum queue or with `x-max-priority`",
		""},
	{Answers{Order: OrderTenants}, "no customer may starve the others",
		"a fair queue, in which tenants take turns",
		"`ferry queue create jobs --fair`, `ferry publish jobs --tenant acme 'job 1'`, `ferry tenant weight jobs acme 3`",
		"`client.QueueSettings` with `Fair`; `client.Message` with `Tenant`; `conn.SetTenantWeight`, `conn.Tenants`",
		"the header `ferry-tenant` with the customer, a low prefetch, and this policy",
		policyCommand("jobs", `{"fair":true}`)},

	{Answers{To: ToOne}, "each message is work for one of many workers",
		"a queue",
		"`ferry queue create emails`, `ferry consume emails --follow`",
		"`conn.Consume`",
		"`basic.consume` with a prefetch from `basic.qos`",
		""},
	{Answers{To: ToOne, Loss: LossNone}, "acked messages must run again after a bug",
		"a history, and a replay. " + keptCost,
		"`ferry queue create invoices`, `ferry keep invoices --for 7d --max-bytes 500MiB --max-memory 8MiB`, `ferry replay invoices --since 2h`",
		"`conn.Keep`, `conn.Replay`",
		"the same commands. Workers need no change",
		""},
	{Answers{To: ToMany}, "each message is news for several services",
		"a topic with a subscription for each service",
		"`ferry topic create events`, `ferry topic subscribe events billing --filter 'order.*.paid'`, `ferry publish events --subject order.eu.paid 'order 17'`",
		"`conn.CreateTopic`, `conn.Subscribe`; `client.Message` with `Subject`",
		"a topic exchange, to which each service binds a queue",
		""},
	{Answers{To: ToMany}, "news for several services that use Amazon SQS",
		"a topic of SNS, on the port of SQS. Each service subscribes its queue. A full queue stops the publishers",
		"only for programs and the AWS CLI",
		"`CreateTopic`, `Subscribe` and `Publish` of the AWS SDK",
		"bind a queue to the exchange with the topic's name. It gets every message",
		""},
	{Answers{To: ToMany, Loss: LossNone}, "a subscriber must not miss anything",
		"a required subscription. While it is full, the topic refuses messages",
		"`ferry topic create events --if-missing`, `ferry topic subscribe events audit --required --max-messages 100000`",
		"`client.Subscription` with `Required`",
		"publisher confirms, and this policy. While the queue is full, publishes get a nack",
		policyCommand("audit", `{"max-length":100000,"overflow":"reject-publish"}`)},
	{Answers{To: ToMany, Loss: LossSome}, "a slow subscriber must not stop the others",
		"a subscription with a limit",
		"`ferry topic create events --if-missing`, `ferry topic subscribe events search --max-messages 10000`, `ferry topic show events`",
		"`client.Subscription` with `Settings`",
		"this policy, which drops the oldest messages",
		policyCommand("search", `{"max-length":10000}`)},
	{Answers{To: ToMany}, "a new service needs earlier events, or acked ones must run again",
		"a history of the topic, and a replay. " + keptCost,
		"`ferry topic create sales`, `ferry keep sales --for 7d --max-bytes 500MiB --max-memory 8MiB`, `ferry topic subscribe sales reports`, `ferry replay sales --to reports --until subscribed`",
		"`conn.Keep`, `conn.Replay`",
		"the same commands for an exchange. The bindings of the queue select the messages",
		""},
	{Answers{To: ToMany}, "the queues of all services must be reviewed, and be the same in test and production",
		"definitions in a file that is kept in git",
		"`ferry export > exported.yaml`, `ferry apply exported.yaml --dry-run`, `ferry apply exported.yaml`",
		"`definitions.Export`, `definitions.Read`, `definitions.Apply`",
		"the same commands. The file has policies too, and may be an export of RabbitMQ",
		""},

	{Answers{Answer: Yes}, "an answer from any free worker",
		"a request. Set a short deadline: until then the answer is kept in memory",
		"`ferry queue create prices --if-missing`, `ferry reply prices --exec 'echo 9.90' & sleep 1`, `ferry request prices 'price of 17' --timeout 2s`",
		"`conn.Request`, `conn.Respond`",
		"the properties `reply_to`, such as `amq.rabbitmq.reply-to`, and `correlation_id`",
		""},
	{Answers{Answer: Yes, Twice: No}, "an answer, but the work must not be repeated",
		"a request without retry",
		"`ferry queue create refunds --if-missing`, `ferry reply refunds --exec 'echo refunded' & sleep 1`, `ferry request refunds 'refund 17' --no-retry`",
		"`client.NoRetry()`",
		"the worker sends `basic.ack` before the work begins",
		""},
}

// Patterns returns the patterns that fit the answers.
func (a Answers) Patterns() (fit []Pattern) {
	for _, p := range Patterns {
		if !slices.ContainsFunc(Questions, func(q Question) bool {
			want := *q.at(&p.If)
			return want != "" && want != *q.at(&a)
		}) {
			fit = append(fit, p)
		}
	}
	return fit
}

// Conditions returns the answers that the pattern needs as flags, like "--loss none --twice no".
func (p Pattern) Conditions() string {
	var all []string
	for _, q := range Questions {
		if word := *q.at(&p.If); word != "" {
			all = append(all, "--"+q.Name+" "+word)
		}
	}
	return strings.Join(all, " ")
}

// Fields returns the answers as text, for flags and forms.
func (a *Answers) Fields() (all []Field) {
	for _, q := range Questions {
		all = append(all, Field{q.Name, strings.ToLower(q.Text[:1]) + q.Text[1:], word(q.at(a), q.words())})
	}
	return all
}

func (q *Question) words() (all []string) {
	for _, c := range q.Choices {
		all = append(all, c.Word)
	}
	return all
}

// DefaultAnswers returns the answers that fit most queues.
func DefaultAnswers() (a Answers) {
	for _, q := range Questions {
		*q.at(&a) = q.Choices[0].Word
	}
	return a
}

// Acks reports whether consumers ack messages.
func (a *Answers) Acks() bool { return a.Loss != LossSome || a.Twice != No }

// Validate returns the answers that are unknown or contradict each other.
func (a Answers) Validate() error {
	var all []error
	for _, q := range Questions {
		if word := *q.at(&a); !slices.Contains(q.words(), word) {
			all = append(all, mistake(q.Name, "%q is none of %s", word, strings.Join(q.words(), ", ")))
		}
	}
	atMostOnce := !a.Acks()
	switch {
	case a.Answer == Yes && a.To == ToMany:
		all = append(all, mistake("answer", "a request goes to one service: it cannot be used with --to many"))
	case a.Answer == Yes && atMostOnce:
		all = append(all, mistake("answer", "an answer is an ack, and --loss some with --twice no leads to a consumer without acks"))
	case (a.Order == OrderGroup || a.Order == OrderAll) && atMostOnce:
		all = append(all, mistake("order", "messages without acks do not wait for each other: --loss some with --twice no cannot keep an order"))
	}
	return errors.Join(all...)
}
