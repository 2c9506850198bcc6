//go:build e2e && linux

package overload

import (
	"context"
	"fmt"
	"net"

	amqp "github.com/Azure/go-amqp"
)

// amqp10Credit is so large that it does not protect a node from a stalled reader.
const amqp10Credit = 1024

// amqp10Link is a connection of AMQP 1.0. Its publisher and its consumer share a session, as in RabbitMQ's Go client.
type amqp10Link struct {
	socket  net.Conn
	session *amqp.Session
	senders map[string]*amqp.Sender // by queue
}

func connectAMQP10(ctx context.Context, at addresses, d dialer) (link, error) {
	socket, err := d(ctx, at.amqp)
	if err != nil {
		return nil, err
	}
	l := &amqp10Link{socket: socket, senders: map[string]*amqp.Sender{}}
	defer context.AfterFunc(ctx, l.close)()
	// A blocked publisher may wait in a write for the whole load.
	conn, err := amqp.NewConn(ctx, socket, &amqp.ConnOptions{SASLType: amqp.SASLTypeAnonymous(), WriteTimeout: -1})
	if err == nil {
		l.session, err = conn.NewSession(ctx, nil)
	}
	if err != nil {
		l.close()
	}
	return l, named(err)
}

func (l *amqp10Link) publish(ctx context.Context, queue string, body []byte, n int) (err error) {
	if l.senders[queue] == nil {
		if l.senders[queue], err = l.session.NewSender(ctx, "/queues/"+queue, nil); err != nil {
			return named(err)
		}
	}
	receipts := make([]amqp.SendReceipt, n)
	for i := range receipts {
		if receipts[i], err = l.senders[queue].SendWithReceipt(ctx, amqp.NewMessage(body), nil); err != nil {
			return fmt.Errorf("message %d of %d was not sent: %w", i+1, n, err)
		}
	}
	for i, r := range receipts {
		state, err := r.Wait(ctx)
		if _, accepted := state.(*amqp.StateAccepted); !accepted {
			return fmt.Errorf("message %d of %d was not accepted: %v, %v", i+1, n, state, err)
		}
	}
	return nil
}

func (l *amqp10Link) consume(ctx context.Context, queue string, received func([]byte)) error {
	receiver, err := l.session.NewReceiver(ctx, "/queues/"+queue, &amqp.ReceiverOptions{Credit: amqp10Credit})
	for err == nil {
		var m *amqp.Message
		if m, err = receiver.Receive(ctx, nil); err == nil {
			err = receiver.AcceptMessage(ctx, m)
		}
		if err == nil {
			received(m.GetData())
		}
	}
	return named(err)
}

func (l *amqp10Link) close() { _ = l.socket.Close() }
