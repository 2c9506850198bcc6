package frame

import "github.com/ferrymq/ferrymq/transport/table"

// The methods of the classes basic, confirm and tx.

// BasicQos is basic.qos.
type BasicQos struct {
	PrefetchSize  uint32
	PrefetchCount uint16
	Global        bool
}

func (*BasicQos) ID() ID { return 60<<16 | 10 }
func (m *BasicQos) fields(c codec) codec {
	return c.long(&m.PrefetchSize).short(&m.PrefetchCount).bits(&m.Global)
}

// BasicQosOk is basic.qos-ok.
type BasicQosOk struct{}

func (*BasicQosOk) ID() ID               { return 60<<16 | 11 }
func (*BasicQosOk) fields(c codec) codec { return c }

// BasicConsume is basic.consume.
type BasicConsume struct {
	Queue       string
	ConsumerTag string
	NoLocal     bool
	NoAck       bool
	Exclusive   bool
	NoWait      bool
	Arguments   table.Table
}

func (*BasicConsume) ID() ID { return 60<<16 | 20 }
func (m *BasicConsume) fields(c codec) codec {
	return c.unused(2).shortText(&m.Queue).shortText(&m.ConsumerTag).bits(&m.NoLocal, &m.NoAck, &m.Exclusive, &m.NoWait).table(&m.Arguments)
}

// BasicConsumeOk is basic.consume-ok.
type BasicConsumeOk struct{ ConsumerTag string }

func (*BasicConsumeOk) ID() ID                 { return 60<<16 | 21 }
func (m *BasicConsumeOk) fields(c codec) codec { return c.shortText(&m.ConsumerTag) }

// BasicCancel is basic.cancel.
type BasicCancel struct {
	ConsumerTag string
	NoWait      bool
}

func (*BasicCancel) ID() ID { return 60<<16 | 30 }
func (m *BasicCancel) fields(c codec) codec {
	return c.shortText(&m.ConsumerTag).bits(&m.NoWait)
}

// BasicCancelOk is basic.cancel-ok.
type BasicCancelOk struct{ ConsumerTag string }

func (*BasicCancelOk) ID() ID                 { return 60<<16 | 31 }
func (m *BasicCancelOk) fields(c codec) codec { return c.shortText(&m.ConsumerTag) }

// BasicPublish is basic.publish.
type BasicPublish struct {
	Exchange   string
	RoutingKey string
	Mandatory  bool
	Immediate  bool
}

func (*BasicPublish) ID() ID { return 60<<16 | 40 }
func (m *BasicPublish) fields(c codec) codec {
	return c.unused(2).shortText(&m.Exchange).shortText(&m.RoutingKey).bits(&m.Mandatory, &m.Immediate)
}

// BasicReturn is basic.return.
type BasicReturn struct {
	Code       uint16
	Text       string
	Exchange   string
	RoutingKey string
}

func (*BasicReturn) ID() ID { return 60<<16 | 50 }
func (m *BasicReturn) fields(c codec) codec {
	return c.short(&m.Code).shortText(&m.Text).shortText(&m.Exchange).shortText(&m.RoutingKey)
}

// BasicDeliver is basic.deliver.
type BasicDeliver struct {
	ConsumerTag string
	DeliveryTag uint64
	Redelivered bool
	Exchange    string
	RoutingKey  string
}

func (*BasicDeliver) ID() ID { return 60<<16 | 60 }
func (m *BasicDeliver) fields(c codec) codec {
	return c.shortText(&m.ConsumerTag).longLong(&m.DeliveryTag).bits(&m.Redelivered).shortText(&m.Exchange).shortText(&m.RoutingKey)
}

// BasicGet is basic.get.
type BasicGet struct {
	Queue string
	NoAck bool
}

func (*BasicGet) ID() ID { return 60<<16 | 70 }
func (m *BasicGet) fields(c codec) codec {
	return c.unused(2).shortText(&m.Queue).bits(&m.NoAck)
}

// BasicGetOk is basic.get-ok.
type BasicGetOk struct {
	DeliveryTag  uint64
	Redelivered  bool
	Exchange     string
	RoutingKey   string
	MessageCount uint32
}

func (*BasicGetOk) ID() ID { return 60<<16 | 71 }
func (m *BasicGetOk) fields(c codec) codec {
	return c.longLong(&m.DeliveryTag).bits(&m.Redelivered).shortText(&m.Exchange).shortText(&m.RoutingKey).long(&m.MessageCount)
}

// BasicGetEmpty is basic.get-empty.
type BasicGetEmpty struct{}

func (*BasicGetEmpty) ID() ID               { return 60<<16 | 72 }
func (*BasicGetEmpty) fields(c codec) codec { return c.shortText(new(string)) }

// BasicAck is basic.ack.
type BasicAck struct {
	DeliveryTag uint64
	Multiple    bool
}

func (*BasicAck) ID() ID { return 60<<16 | 80 }
func (m *BasicAck) fields(c codec) codec {
	return c.longLong(&m.DeliveryTag).bits(&m.Multiple)
}

// BasicReject is basic.reject.
type BasicReject struct {
	DeliveryTag uint64
	Requeue     bool
}

func (*BasicReject) ID() ID { return 60<<16 | 90 }
func (m *BasicReject) fields(c codec) codec {
	return c.longLong(&m.DeliveryTag).bits(&m.Requeue)
}

// BasicRecoverAsync is basic.recover-async.
type BasicRecoverAsync struct{ Requeue bool }

func (*BasicRecoverAsync) ID() ID                 { return 60<<16 | 100 }
func (m *BasicRecoverAsync) fields(c codec) codec { return c.bits(&m.Requeue) }

// BasicRecover is basic.recover.
type BasicRecover struct{ Requeue bool }

func (*BasicRecover) ID() ID                 { return 60<<16 | 110 }
func (m *BasicRecover) fields(c codec) codec { return c.bits(&m.Requeue) }

// BasicRecoverOk is basic.recover-ok.
type BasicRecoverOk struct{}

func (*BasicRecoverOk) ID() ID               { return 60<<16 | 111 }
func (*BasicRecoverOk) fields(c codec) codec { return c }

// BasicNack is basic.nack.
type BasicNack struct {
	DeliveryTag uint64
	Multiple    bool
	Requeue     bool
}

func (*BasicNack) ID() ID { return 60<<16 | 120 }
func (m *BasicNack) fields(c codec) codec {
	return c.longLong(&m.DeliveryTag).bits(&m.Multiple, &m.Requeue)
}

// ConfirmSelect is confirm.select.
type ConfirmSelect struct{ NoWait bool }

func (*ConfirmSelect) ID() ID                 { return 85<<16 | 10 }
func (m *ConfirmSelect) fields(c codec) codec { return c.bits(&m.NoWait) }

// ConfirmSelectOk is confirm.select-ok.
type ConfirmSelectOk struct{}

func (*ConfirmSelectOk) ID() ID               { return 85<<16 | 11 }
func (*ConfirmSelectOk) fields(c codec) codec { return c }

// TxSelect is tx.select.
type TxSelect struct{}

func (*TxSelect) ID() ID               { return 90<<16 | 10 }
func (*TxSelect) fields(c codec) codec { return c }

// TxSelectOk is tx.select-ok.
type TxSelectOk struct{}

func (*TxSelectOk) ID() ID               { return 90<<16 | 11 }
func (*TxSelectOk) fields(c codec) codec { return c }

// TxCommit is tx.commit.
type TxCommit struct{}

func (*TxCommit) ID() ID               { return 90<<16 | 20 }
func (*TxCommit) fields(c codec) codec { return c }

// TxCommitOk is tx.commit-ok.
type TxCommitOk struct{}

func (*TxCommitOk) ID() ID               { return 90<<16 | 21 }
func (*TxCommitOk) fields(c codec) codec { return c }

// TxRollback is tx.rollback.
type TxRollback struct{}

func (*TxRollback) ID() ID               { return 90<<16 | 30 }
func (*TxRollback) fields(c codec) codec { return c }

// TxRollbackOk is tx.rollback-ok.
type TxRollbackOk struct{}

func (*TxRollbackOk) ID() ID               { return 90<<16 | 31 }
func (*TxRollbackOk) fields(c codec) codec { return c }
