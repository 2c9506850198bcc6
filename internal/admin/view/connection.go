package view

import (
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// Handled is the JSON of the messages that a client holds and has handled.
type Handled struct {
	Held      int     `json:"held"`
	HeldSince string  `json:"held_since,omitempty"` // RFC 3339: delivery of its oldest leased message
	Settled   int     `json:"settled"`
	Failed    int     `json:"failed"`
	Speed     float64 `json:"settled_per_second"`
}

func handledOf(leased int, since time.Time, w client.Workload) Handled {
	return Handled{Held: leased, HeldSince: Time(since), Settled: w.Settled, Failed: w.Failed, Speed: w.Speed}
}

// Connection is the JSON of a connection.
type Connection struct {
	ID           string  `json:"id"`
	Name         string  `json:"name"`
	User         string  `json:"user"`
	Person       string  `json:"person,omitempty"` // with single sign-on
	Door         string  `json:"door"`
	Container    string  `json:"container,omitempty"` // only a client of AMQP 1.0 has this ID
	Node         string  `json:"node"`
	Addr         string  `json:"addr"`
	Client       string  `json:"client"`
	Since        string  `json:"since"` // RFC 3339
	Sessions     int     `json:"sessions"`
	Consumers    int     `json:"consumers"`
	Channels     int     `json:"channels"` // of an AMQP client; in AMQP 1.0, its links
	Published    int     `json:"published"`
	PublishSpeed float64 `json:"published_per_second"`
	Handled
}

// ConnectionOf converts a connection.
func ConnectionOf(i client.ConnectionInfo) Connection {
	return Connection{
		ID: i.ID, Name: i.Name, User: i.User, Person: i.Person, Door: i.Door, Node: i.Node, Addr: i.Addr, Client: i.Client, Since: Time(i.Since),
		Sessions: i.Sessions, Consumers: i.Consumers, Channels: i.Channels, Published: i.Published, PublishSpeed: i.PublishSpeed,
		Container: i.Container, Handled: handledOf(i.Held, i.HeldSince, i.Workload),
	}
}

// Consumer is the JSON of a consumer.
type Consumer struct {
	Queue       string  `json:"queue"`
	Name        string  `json:"name"`
	Node        string  `json:"node"`       // "" while its client is not connected
	Addr        string  `json:"addr"`       // like connection "" if the node did not answer
	Connection  string  `json:"connection"` // ID for `ferry connection close`
	Session     string  `json:"session"`    // hex
	Consumer    uint32  `json:"consumer"`
	Prefetch    int     `json:"prefetch"`
	Concurrency int     `json:"concurrency"`
	NoAck       bool    `json:"no_ack"`
	Closing     bool    `json:"closing"`
	HeldBytes   int     `json:"held_bytes"`
	Taker       Taker   `json:"taker,omitzero"`   // of a take
	Breaker     Breaker `json:"breaker,omitzero"` // its own, if it has failed since its last ack
	Handled
}

// ConsumerOf converts a consumer.
func ConsumerOf(i client.ConsumerInfo) Consumer {
	c := Consumer{
		Queue: i.Queue, Name: i.Name, Node: i.Node, Addr: i.Addr, Connection: i.Connection, Session: sessionText(i.Session),
		Consumer: i.Number, Prefetch: i.Prefetch, Concurrency: i.Concurrency, NoAck: i.NoAck, Closing: i.Closing,
		HeldBytes: i.HeldBytes, Taker: Taker(i.Taker), Handled: handledOf(i.Held, i.HeldSince, i.Workload),
	}
	if i.Breaker.State != client.BreakerOff {
		c.Breaker = BreakerOf(i.Breaker)
	}
	return c
}
