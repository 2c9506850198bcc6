package httpapi

import (
	"net/http"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

func createTopic(c *call) error {
	s, err := c.change().Topic()
	if err != nil {
		return misfit(err)
	}
	found, err := c.conn.CreateTopicIfMissing(c.Context(), c.topic, s)
	if err != nil {
		return err
	}
	return c.created(c.topic, found)
}

func showTopic(c *call) error {
	info, err := c.conn.Topic(c.Context(), c.topic)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, view.TopicOf(info))
}

func deleteTopic(c *call) error {
	if err := c.conn.DeleteTopic(c.Context(), c.topic, c.deleteOptions()...); err != nil {
		return err
	}
	return c.noContent()
}

type topicList struct {
	Topics []view.Topic `json:"topics"`
	More   bool         `json:"more"`
}

func listTopics(c *call) error {
	all, more, err := page(c, c.conn.Topics(c.Context(), c.text(namePrefix), client.After(c.text(afterName))), view.TopicOf)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, topicList{all, more})
}

func subscribe(c *call) (err error) {
	s := client.Subscription{Topic: c.topic, Queue: c.queue, Filter: c.text(filter), Required: c.is(isRequired)}
	change := c.change()
	if err := change.Subscription(&s); err != nil {
		return misfit(err)
	}
	// SubscribeIfMissing makes the user the owner also if the settings differ. A request that ends
	// with a conflict must not do that.
	found := client.Existed
	if !c.is(ifMissing) && c.exists(c.queue) {
		err = change.Subscribe(c.Context(), c.conn, s)
	} else {
		found, err = change.SubscribeIfMissing(c.Context(), c.conn, s)
	}
	if err != nil {
		return err
	}
	return c.created(c.queue, found)
}

func (c *call) exists(queue string) bool {
	_, err := c.conn.Queue(c.Context(), queue)
	return err == nil
}
