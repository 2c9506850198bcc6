package declare_test

import (
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// step is a method, or a few, on a channel.
type step func(*amqp.Channel) error

// flags are the bits of a declaration or deletion.
type flags int

const (
	durable flags = 1 << iota
	exclusive
	autoDelete
	internal
	passive
	noWait
	ifEmpty
	ifUnused
)

// args makes a table of names and values.
func args(pairs ...any) amqp.Table {
	t := amqp.Table{}
	for i := 0; i < len(pairs); i += 2 {
		t[pairs[i].(string)] = pairs[i+1]
	}
	return t
}

func declareQueue(ch *amqp.Channel, name string, f flags, pairs ...any) (amqp.Queue, error) {
	declare := ch.QueueDeclare
	if f&passive != 0 {
		declare = ch.QueueDeclarePassive
	}
	return declare(name, f&durable != 0, f&autoDelete != 0, f&exclusive != 0, f&noWait != 0, args(pairs...))
}

func queue(name string, f flags, pairs ...any) step {
	return func(ch *amqp.Channel) error {
		_, err := declareQueue(ch, name, f, pairs...)
		return err
	}
}

// has checks the answer to a passive declaration.
func has(name string, messages, consumers int) step {
	return func(ch *amqp.Channel) error {
		q, err := declareQueue(ch, name, passive)
		return unless(err, q, amqp.Queue{Name: name, Messages: messages, Consumers: consumers})
	}
}

func unless[T comparable](err error, got, want T) error {
	if err == nil && got != want {
		return fmt.Errorf("got %+v, want %+v", got, want)
	}
	return err
}

func purge(name string, want int) step {
	return func(ch *amqp.Channel) error {
		n, err := ch.QueuePurge(name, false)
		return unless(err, n, want)
	}
}

func deleteQueue(name string, f flags, want int) step {
	return func(ch *amqp.Channel) error {
		n, err := ch.QueueDelete(name, f&ifUnused != 0, f&ifEmpty != 0, f&noWait != 0)
		return unless(err, n, want)
	}
}

func exchange(name, kind string, f flags, pairs ...any) step {
	return func(ch *amqp.Channel) error {
		declare := ch.ExchangeDeclare
		if f&passive != 0 {
			declare = ch.ExchangeDeclarePassive
		}
		return declare(name, kind, f&durable != 0, f&autoDelete != 0, f&internal != 0, f&noWait != 0, args(pairs...))
	}
}

func deleteExchange(name string, f flags) step {
	return func(ch *amqp.Channel) error { return ch.ExchangeDelete(name, f&ifUnused != 0, f&noWait != 0) }
}

func bind(source, queue, key string, pairs ...any) step {
	return func(ch *amqp.Channel) error { return ch.QueueBind(queue, key, source, false, args(pairs...)) }
}

func unbind(source, queue, key string, pairs ...any) step {
	return func(ch *amqp.Channel) error { return ch.QueueUnbind(queue, key, source, args(pairs...)) }
}

func bindExchange(source, destination, key string) step {
	return func(ch *amqp.Channel) error { return ch.ExchangeBind(destination, key, source, false, nil) }
}

func unbindExchange(source, destination, key string) step {
	return func(ch *amqp.Channel) error { return ch.ExchangeUnbind(destination, key, source, false, nil) }
}

// publish does not wait for a confirm.
func publish(exchange, key string) step {
	return func(ch *amqp.Channel) error {
		return ch.Publish(exchange, key, false, false, amqp.Publishing{Body: []byte("job")})
	}
}

func consume(queue string) step {
	return func(ch *amqp.Channel) error {
		_, err := ch.Consume(queue, "worker", false, false, false, false, nil)
		return err
	}
}

// get leaves the message unacked.
func get(queue string) step {
	return func(ch *amqp.Channel) error {
		_, found, err := ch.Get(queue, false)
		return unless(err, found, true)
	}
}

func reject(queue string) step {
	return func(ch *amqp.Channel) error {
		d, found, err := ch.Get(queue, false)
		if err := unless(err, found, true); err != nil {
			return err
		}
		return d.Reject(false)
	}
}

func run(t *testing.T, ch *amqp.Channel, steps ...step) {
	t.Helper()
	for i, s := range steps {
		require.NoError(t, s(ch), "step %d", i+1)
	}
}

// script is a row of a table. Its last step fails with the code and a text that contains part, or
// succeeds for the code 0. All steps before it succeed.
type script struct {
	name  string
	code  int
	part  string
	steps []step
}

func ok(name string, steps ...step) script { return script{name, 0, "", steps} }

func fails(name string, code int, part string, steps ...step) script {
	return script{name, code, part, steps}
}

func (s script) run(t *testing.T, conn *amqp.Connection) {
	ch, last := amqptest.Channel(t, conn), len(s.steps)-1
	if s.code == 0 {
		run(t, ch, s.steps...)
		require.NoError(t, ch.Close())
		return
	}
	run(t, ch, s.steps[:last]...)
	amqptest.RequireError(t, s.steps[last](ch), s.code, s.part)
	require.False(t, conn.IsClosed())
}

// runAll runs scripts on one connection. After each it deletes the queues q and r and the exchanges x and y.
func runAll(t *testing.T, conn *amqp.Connection, scripts ...script) {
	cleaner := amqptest.Channel(t, conn)
	for _, s := range scripts {
		t.Run(s.name, func(t *testing.T) { s.run(t, conn) })
		for _, name := range []string{"q", "r"} {
			_, err := cleaner.QueueDelete(name, false, false, false)
			require.NoError(t, err)
		}
		run(t, cleaner, deleteExchange("x", 0), deleteExchange("y", 0))
	}
}
