package console

import (
	"errors"
	"net/url"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/console/internal/queueform"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/transport/access"
)

func topicPath(topic string) string { return Path + "topics/" + words.Path(topic) }

func askNewTopic(t *task) (*form.Form, error) {
	f := &form.Form{Title: "New topic", Text: "A topic gives each message to all subscriptions whose filter matches its subject.", Submit: "Create"}
	return queueform.AddForTopic(f.Add(nameField("topic", "Name", "events"))).Suggest(t.Input), nil
}

func createTopic(t *task) (outcome, error) {
	name := t.name("topic")
	settings, err := queueform.Settings(t.Input).Topic()
	if err := queueform.Err(t.Input, err); err != nil {
		return outcome{}, err
	}
	found, err := t.conn.CreateTopicIfMissing(t.ctx, name, settings)
	if err == nil && found != client.Created {
		return outcome{}, t.Wrong("topic", "a topic with this name exists already")
	}
	created := done("The topic " + words.Quote(name) + " is created.")
	if nav(t.back.Path) == "design" { // the subscription of the design is next
		return created, err
	}
	return created.at(topicPath(name)), err
}

func askDeleteTopic(t *task) (*form.Form, error) {
	topic, err := t.conn.Topic(t.ctx, t.Text("topic"))
	if err != nil {
		return nil, err
	}
	f := &form.Form{Title: "Delete the topic " + words.Quote(topic.Name) + " permanently?"}
	lost := t.lostSchedules(topic.Name)
	if topic.Subscriptions == 0 {
		f.Text, f.Hidden = "It has no subscription.", url.Values{"if-unused": {form.On}} // the user has not agreed to lose a new one
	} else {
		lost = append(lost, plural(topic.Subscriptions, "subscription")+" with all messages and dead letters")
	}
	f.Loss = "This permanently deletes " + listed(append([]string{"the topic"}, lost...)) + "."
	for q, err := range t.conn.Subscriptions(t.ctx, topic.Name) {
		if err != nil {
			return nil, err
		}
		if len(f.Items) == itemsShown {
			break
		}
		f.Items = append(f.Items, shown(q.Name)+": "+plural(messagesIn(&q), "message"))
	}
	if more := topic.Subscriptions - len(f.Items); more > 0 {
		f.Items = append(f.Items, "and "+count(more)+" more")
	}
	return f.Add(t.typedField(topic.Name)), nil
}

func deleteTopic(t *task) (outcome, error) {
	name := t.Text("topic")
	if err := t.confirmed(name); err != nil {
		return outcome{}, err
	}
	var only []client.DeleteOption
	if t.On("if-unused") {
		only = append(only, client.IfUnused())
	}
	err := t.conn.DeleteTopic(t.ctx, name, only...)
	if errors.Is(err, client.ErrInUse) {
		return outcome{}, t.Wrong("", "A subscription was added to the topic meanwhile, so nothing was done.")
	}
	return done("The topic " + words.Quote(name) + " is deleted.").at(Path + "topics"), err
}

func maySubscribe(c *caller, on url.Values) bool {
	return c.may(access.Consume, on.Get("topic")) && c.managesSome()
}

func askSubscription(t *task) (*form.Form, error) {
	topic, err := t.conn.Topic(t.ctx, t.Text("topic"))
	f := &form.Form{Title: "Subscribe to " + words.Quote(topic.Name), Submit: "Subscribe",
		Text: "A subscription is a new queue that gets messages of the topic from now on."}
	f.Add(nameField("queue", "Name of the queue", "billing"),
		form.Field{Name: "filter", Label: "Filter", Placeholder: ">", Help: "subjects, like order.*; * is one word, and > at the end one or more"},
		form.Field{Name: "required", Label: "Required", Kind: form.Switch, Help: "the topic refuses messages while this queue is full"})
	return queueform.AddForSubscription(f).Suggest(t.Input), err
}

// newQueueName returns the name in the field "queue", which no queue may have.
func (t *task) newQueueName() string {
	return t.Checked("queue", func(name string) error {
		if err := client.CheckName(name); err != nil || !t.by.may(access.Manage, name) { // the node refuses the creation
			return err
		}
		if _, err := t.conn.Queue(t.ctx, name); err == nil {
			return errors.New("a queue with this name exists already")
		}
		return nil
	})
}

func subscribe(t *task) (outcome, error) {
	topic, err := t.conn.Topic(t.ctx, t.Text("topic"))
	if err != nil {
		return outcome{}, err
	}
	s := client.Subscription{Topic: topic.Name, Queue: t.newQueueName(), Required: t.On("required"),
		Filter: form.Parse(t.Input, "filter", func(text string) (string, error) { return text, client.CheckFilter(text) })}
	s.Settings.Durability = topic.Durability
	change := queueform.Settings(t.Input)
	err = change.Subscription(&s)
	if err := queueform.Err(t.Input, err); err != nil {
		return outcome{}, err
	}
	return done(words.Quote(s.Queue) + " is subscribed.").at(topicPath(s.Topic)), change.Subscribe(t.ctx, t.conn, s)
}
