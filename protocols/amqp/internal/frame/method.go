package frame

import (
	"fmt"
	"slices"
	"strings"
)

// ID identifies a method: its class in the upper 16 bits, and its number in the lower. 0 is no method.
type ID uint32

// Classes of methods.
const (
	ClassConnection = 10
	ClassChannel    = 20
	ClassAccess     = 30
	ClassExchange   = 40
	ClassQueue      = 50
	ClassBasic      = 60
	ClassConfirm    = 85
	ClassTx         = 90
)

// Class returns the class of the method.
func (id ID) Class() uint16 { return uint16(id >> 16) }

// String returns a name such as "queue.declare".
func (id ID) String() string {
	if k, ok := kindsByID[id]; ok {
		return k.name
	}
	return fmt.Sprintf("method %d of class %d", uint16(id), id.Class())
}

// IsRequest reports whether a client can send the method on its own account: it is neither an answer nor a
// message of the server.
func (id ID) IsRequest() bool {
	k, known := kindsByID[id]
	return known && !strings.HasSuffix(k.name, "-ok") && !slices.Contains(ofServer, k.name)
}

var ofServer = []string{"connection.start", "connection.secure", "connection.tune", "basic.return", "basic.deliver", "basic.get-empty"}

// Method is a pointer to one of the structs of this package, such as *QueueDeclare.
type Method interface {
	ID() ID
	// fields reads or writes the fields, in their order on the wire.
	fields(codec) codec
}

// kind describes one method.
type kind struct {
	name   string
	create func() Method
}

func kindOf[T any, P interface {
	*T
	Method
}](name string) kind {
	return kind{name, func() Method { return P(new(T)) }}
}

var kinds = []kind{
	kindOf[ConnectionStart]("connection.start"),
	kindOf[ConnectionStartOk]("connection.start-ok"),
	kindOf[ConnectionSecure]("connection.secure"),
	kindOf[ConnectionSecureOk]("connection.secure-ok"),
	kindOf[ConnectionTune]("connection.tune"),
	kindOf[ConnectionTuneOk]("connection.tune-ok"),
	kindOf[ConnectionOpen]("connection.open"),
	kindOf[ConnectionOpenOk]("connection.open-ok"),
	kindOf[ConnectionClose]("connection.close"),
	kindOf[ConnectionCloseOk]("connection.close-ok"),
	kindOf[ConnectionBlocked]("connection.blocked"),
	kindOf[ConnectionUnblocked]("connection.unblocked"),
	kindOf[ConnectionUpdateSecret]("connection.update-secret"),
	kindOf[ConnectionUpdateSecretOk]("connection.update-secret-ok"),
	kindOf[ChannelOpen]("channel.open"),
	kindOf[ChannelOpenOk]("channel.open-ok"),
	kindOf[ChannelFlow]("channel.flow"),
	kindOf[ChannelFlowOk]("channel.flow-ok"),
	kindOf[ChannelClose]("channel.close"),
	kindOf[ChannelCloseOk]("channel.close-ok"),
	kindOf[AccessRequest]("access.request"),
	kindOf[AccessRequestOk]("access.request-ok"),
	kindOf[ExchangeDeclare]("exchange.declare"),
	kindOf[ExchangeDeclareOk]("exchange.declare-ok"),
	kindOf[ExchangeDelete]("exchange.delete"),
	kindOf[ExchangeDeleteOk]("exchange.delete-ok"),
	kindOf[ExchangeBind]("exchange.bind"),
	kindOf[ExchangeBindOk]("exchange.bind-ok"),
	kindOf[ExchangeUnbind]("exchange.unbind"),
	kindOf[ExchangeUnbindOk]("exchange.unbind-ok"),
	kindOf[QueueDeclare]("queue.declare"),
	kindOf[QueueDeclareOk]("queue.declare-ok"),
	kindOf[QueueBind]("queue.bind"),
	kindOf[QueueBindOk]("queue.bind-ok"),
	kindOf[QueuePurge]("queue.purge"),
	kindOf[QueuePurgeOk]("queue.purge-ok"),
	kindOf[QueueDelete]("queue.delete"),
	kindOf[QueueDeleteOk]("queue.delete-ok"),
	kindOf[QueueUnbind]("queue.unbind"),
	kindOf[QueueUnbindOk]("queue.unbind-ok"),
	kindOf[BasicQos]("basic.qos"),
	kindOf[BasicQosOk]("basic.qos-ok"),
	kindOf[BasicConsume]("basic.consume"),
	kindOf[BasicConsumeOk]("basic.consume-ok"),
	kindOf[BasicCancel]("basic.cancel"),
	kindOf[BasicCancelOk]("basic.cancel-ok"),
	kindOf[BasicPublish]("basic.publish"),
	kindOf[BasicReturn]("basic.return"),
	kindOf[BasicDeliver]("basic.deliver"),
	kindOf[BasicGet]("basic.get"),
	kindOf[BasicGetOk]("basic.get-ok"),
	kindOf[BasicGetEmpty]("basic.get-empty"),
	kindOf[BasicAck]("basic.ack"),
	kindOf[BasicReject]("basic.reject"),
	kindOf[BasicRecoverAsync]("basic.recover-async"),
	kindOf[BasicRecover]("basic.recover"),
	kindOf[BasicRecoverOk]("basic.recover-ok"),
	kindOf[BasicNack]("basic.nack"),
	kindOf[ConfirmSelect]("confirm.select"),
	kindOf[ConfirmSelectOk]("confirm.select-ok"),
	kindOf[TxSelect]("tx.select"),
	kindOf[TxSelectOk]("tx.select-ok"),
	kindOf[TxCommit]("tx.commit"),
	kindOf[TxCommitOk]("tx.commit-ok"),
	kindOf[TxRollback]("tx.rollback"),
	kindOf[TxRollbackOk]("tx.rollback-ok"),
}

var kindsByID = func() map[ID]kind {
	byID := map[ID]kind{}
	for _, k := range kinds {
		byID[k.create().ID()] = k
	}
	return byID
}()

// Methods returns an empty value of every method.
func Methods() []Method {
	all := make([]Method, len(kinds))
	for i, k := range kinds {
		all[i] = k.create()
	}
	return all
}

// IDOf returns the ID at the start of the payload of a method frame, or 0 if the payload is too short.
func IDOf(payload []byte) (id ID) {
	codec{b: payload, reading: true}.id(&id)
	return id
}

// ReadMethod decodes the payload of a method frame. The result does not refer to the payload.
func ReadMethod(payload []byte) (Method, error) {
	id := IDOf(payload)
	k, ok := kindsByID[id]
	if !ok {
		return nil, Errorf(CommandInvalid, "%v is unknown", id)
	}
	m := k.create()
	return m, ReadInto(m, payload)
}

// ReadInto decodes a payload that has the ID of m. It allocates only the texts that differ from those in m.
func ReadInto(m Method, payload []byte) error {
	c := m.fields(codec{b: payload, reading: true}.unused(4))
	switch {
	case c.err != nil:
		return Errorf(FrameError, "cannot decode %v: %v", m.ID(), c.err)
	case len(c.b) > 0:
		return Errorf(FrameError, "cannot decode %v: %d bytes follow its last field", m.ID(), len(c.b))
	}
	return nil
}

// AppendMethod appends the frame of a method.
func AppendMethod(b []byte, channel uint16, m Method) []byte {
	start, id := len(b), m.ID()
	return finish(m.fields(codec{b: begin(b, TypeMethod, channel)}.id(&id)).b, start)
}
