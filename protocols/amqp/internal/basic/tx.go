package basic

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/api"
)

var errNoTransaction = frame.Errorf(frame.PreconditionFailed, "channel is not transactional")

// transaction collects the publishes and settles of a channel until its commit. commit and rollback may be
// called on nil, which is a channel without tx.select.
type transaction struct {
	link      *channel.Link
	deliverer *deliverer
	settler   *settler

	full      []*client.Tx // earlier parts of one without publishes, with api.MaxItems settles each
	tx        *client.Tx   // nil while it is empty
	publishes []txPublish
	settles   []unacked
	bytes     int // of the messages
	budgeted  int // bytes from the connection's Inflow
}

type txPublish struct {
	returnable
	mandatory bool
}

func (t *transaction) publish(route *client.Route, mandatory bool) error {
	bytes := len(route.Message.Body) + route.Message.Envelope.Size()
	t.bytes += bytes
	if most := max(t.link.MessageMax, api.MaxOperationBytes); t.bytes > most && len(t.publishes) > 0 {
		return frame.Errorf(frame.PreconditionFailed, "a transaction with several messages may have %d bytes: commit more often, or raise --message-max", most)
	}
	if mandatory && !channel.IsLarge(len(route.Message.Body)) {
		bytes *= 2 // with the copy for basic.return
	}
	bytes += publicationBytes
	t.link.Inflow.Add(bytes, bytes)
	t.budgeted += bytes
	p := txPublish{mandatory: mandatory}
	p.setAddress(route)
	if mandatory {
		p.copyContent(route)
	}
	t.publishes = append(t.publishes, p)
	t.open().Route(*route)
	return t.checkItems()
}

func (t *transaction) settle(list []unacked, how action) error {
	for i := range list {
		if len(t.settles)+i == (len(t.full)+1)*api.MaxItems {
			t.full, t.tx = append(t.full, t.tx), nil
		}
		how.addTo(t.open(), &list[i])
	}
	t.settles = append(t.settles, list...)
	t.deliverer.setUncommitted(t.settles)
	return t.checkItems()
}

func (t *transaction) open() *client.Tx {
	if t.tx == nil {
		t.tx = t.link.Client.NewTx()
	}
	return t.tx
}

func (t *transaction) checkItems() error {
	if len(t.publishes) > 0 && len(t.publishes)+len(t.settles) > api.MaxItems {
		return frame.Errorf(frame.PreconditionFailed, "a transaction that publishes may have %d publishes and acks: commit more often", api.MaxItems)
	}
	return nil
}

// commit applies all or nothing of each part, and returns the mandatory messages that no queue got. After an error
// the channel closes, which returns the messages of the remaining parts to their queues.
func (t *transaction) commit(ctx context.Context) error {
	if t == nil {
		return errNoTransaction
	}
	t.link.Inflow.Add(0, -t.budgeted) // the client has done its part
	defer t.link.Inflow.Add(-t.budgeted, 0)
	t.budgeted = 0
	t.deliverer.setUncommitted(nil)
	lowerCredit(ctx, t.settles)
	if len(t.publishes) == 0 {
		return t.commitSettles(ctx)
	}
	result, err := t.tx.Commit(ctx)
	if err != nil {
		return t.errorOf(err)
	}
	for i := range t.publishes {
		if p := &t.publishes[i]; p.mandatory && result.Receipts[i].Unroutable {
			p.sendBack(t.link)
		}
	}
	t.settled(len(t.settles))
	t.reset()
	return nil
}

// commitSettles commits a transaction without publishes. An error of the channel would say that nothing was
// committed, so a failure after the first part closes the connection.
func (t *transaction) commitSettles(ctx context.Context) error {
	for i, part := range append(t.full, t.open()) {
		switch err := t.link.Client.Internal().CommitSettles(ctx, part); {
		case err != nil && i > 0:
			return frame.Errorf(frame.ConnectionForced, "the transaction was partly committed, and its other messages are delivered again: %v", err)
		case err != nil:
			return err
		}
		t.settled(min(len(t.settles), api.MaxItems))
	}
	t.reset()
	return nil
}

// settled forgets the first n settles, which are committed.
func (t *transaction) settled(n int) {
	t.settler.committed(t.settles[:n])
	t.deliverer.release(t.settles[:n])
	t.settles = dropFront(t.settles, n)
}

func (t *transaction) errorOf(err error) error {
	if errors.Is(err, client.ErrRefused) {
		return frame.Errorf(frame.PreconditionFailed, "a full queue has refused a message, so nothing was committed")
	}
	if name, one := t.onlyExchange(); one {
		return t.link.ErrorAbout(err, "exchange", name)
	}
	return err
}

// onlyExchange reports whether all messages are for one exchange with a name.
func (t *transaction) onlyExchange() (name string, one bool) {
	for i, p := range t.publishes {
		if i > 0 && p.exchange != name {
			return "", false
		}
		name = p.exchange
	}
	return name, name != ""
}

// rollback drops the publishes. The settled messages are unacked again.
func (t *transaction) rollback() error {
	if t == nil {
		return errNoTransaction
	}
	t.deliverer.restore(t.settles)
	t.deliverer.setUncommitted(nil)
	t.reset()
	return nil
}

func (t *transaction) reset() {
	t.link.Inflow.Add(-t.budgeted, -t.budgeted)
	t.full, t.tx, t.publishes, t.settles, t.bytes, t.budgeted = nil, nil, reuse(t.publishes), reuse(t.settles), 0, 0
}
