package frame

import "github.com/ferrymq/ferrymq/transport/table"

// The methods of the classes exchange and queue.

// ExchangeDeclare is exchange.declare.
type ExchangeDeclare struct {
	Exchange   string
	Type       string
	Passive    bool
	Durable    bool
	AutoDelete bool
	Internal   bool
	NoWait     bool
	Arguments  table.Table
}

func (*ExchangeDeclare) ID() ID { return 40<<16 | 10 }
func (m *ExchangeDeclare) fields(c codec) codec {
	return c.unused(2).shortText(&m.Exchange).shortText(&m.Type).bits(&m.Passive, &m.Durable, &m.AutoDelete, &m.Internal, &m.NoWait).table(&m.Arguments)
}

// ExchangeDeclareOk is exchange.declare-ok.
type ExchangeDeclareOk struct{}

func (*ExchangeDeclareOk) ID() ID               { return 40<<16 | 11 }
func (*ExchangeDeclareOk) fields(c codec) codec { return c }

// ExchangeDelete is exchange.delete.
type ExchangeDelete struct {
	Exchange string
	IfUnused bool
	NoWait   bool
}

func (*ExchangeDelete) ID() ID { return 40<<16 | 20 }
func (m *ExchangeDelete) fields(c codec) codec {
	return c.unused(2).shortText(&m.Exchange).bits(&m.IfUnused, &m.NoWait)
}

// ExchangeDeleteOk is exchange.delete-ok.
type ExchangeDeleteOk struct{}

func (*ExchangeDeleteOk) ID() ID               { return 40<<16 | 21 }
func (*ExchangeDeleteOk) fields(c codec) codec { return c }

// ExchangeBind is exchange.bind.
type ExchangeBind struct {
	Destination string
	Source      string
	RoutingKey  string
	NoWait      bool
	Arguments   table.Table
}

func (*ExchangeBind) ID() ID { return 40<<16 | 30 }
func (m *ExchangeBind) fields(c codec) codec {
	return c.unused(2).shortText(&m.Destination).shortText(&m.Source).shortText(&m.RoutingKey).bits(&m.NoWait).table(&m.Arguments)
}

// ExchangeBindOk is exchange.bind-ok.
type ExchangeBindOk struct{}

func (*ExchangeBindOk) ID() ID               { return 40<<16 | 31 }
func (*ExchangeBindOk) fields(c codec) codec { return c }

// ExchangeUnbind is exchange.unbind.
type ExchangeUnbind struct {
	Destination string
	Source      string
	RoutingKey  string
	NoWait      bool
	Arguments   table.Table
}

func (*ExchangeUnbind) ID() ID { return 40<<16 | 40 }
func (m *ExchangeUnbind) fields(c codec) codec {
	return c.unused(2).shortText(&m.Destination).shortText(&m.Source).shortText(&m.RoutingKey).bits(&m.NoWait).table(&m.Arguments)
}

// ExchangeUnbindOk is exchange.unbind-ok.
type ExchangeUnbindOk struct{}

func (*ExchangeUnbindOk) ID() ID               { return 40<<16 | 51 }
func (*ExchangeUnbindOk) fields(c codec) codec { return c }

// QueueDeclare is queue.declare.
type QueueDeclare struct {
	Queue      string
	Passive    bool
	Durable    bool
	Exclusive  bool
	AutoDelete bool
	NoWait     bool
	Arguments  table.Table
}

func (*QueueDeclare) ID() ID { return 50<<16 | 10 }
func (m *QueueDeclare) fields(c codec) codec {
	return c.unused(2).shortText(&m.Queue).bits(&m.Passive, &m.Durable, &m.Exclusive, &m.AutoDelete, &m.NoWait).table(&m.Arguments)
}

// QueueDeclareOk is queue.declare-ok.
type QueueDeclareOk struct {
	Queue         string
	MessageCount  uint32
	ConsumerCount uint32
}

func (*QueueDeclareOk) ID() ID { return 50<<16 | 11 }
func (m *QueueDeclareOk) fields(c codec) codec {
	return c.shortText(&m.Queue).long(&m.MessageCount).long(&m.ConsumerCount)
}

// QueueBind is queue.bind.
type QueueBind struct {
	Queue      string
	Exchange   string
	RoutingKey string
	NoWait     bool
	Arguments  table.Table
}

func (*QueueBind) ID() ID { return 50<<16 | 20 }
func (m *QueueBind) fields(c codec) codec {
	return c.unused(2).shortText(&m.Queue).shortText(&m.Exchange).shortText(&m.RoutingKey).bits(&m.NoWait).table(&m.Arguments)
}

// QueueBindOk is queue.bind-ok.
type QueueBindOk struct{}

func (*QueueBindOk) ID() ID               { return 50<<16 | 21 }
func (*QueueBindOk) fields(c codec) codec { return c }

// QueuePurge is queue.purge.
type QueuePurge struct {
	Queue  string
	NoWait bool
}

func (*QueuePurge) ID() ID { return 50<<16 | 30 }
func (m *QueuePurge) fields(c codec) codec {
	return c.unused(2).shortText(&m.Queue).bits(&m.NoWait)
}

// QueuePurgeOk is queue.purge-ok.
type QueuePurgeOk struct{ MessageCount uint32 }

func (*QueuePurgeOk) ID() ID                 { return 50<<16 | 31 }
func (m *QueuePurgeOk) fields(c codec) codec { return c.long(&m.MessageCount) }

// QueueDelete is queue.delete.
type QueueDelete struct {
	Queue    string
	IfUnused bool
	IfEmpty  bool
	NoWait   bool
}

func (*QueueDelete) ID() ID { return 50<<16 | 40 }
func (m *QueueDelete) fields(c codec) codec {
	return c.unused(2).shortText(&m.Queue).bits(&m.IfUnused, &m.IfEmpty, &m.NoWait)
}

// QueueDeleteOk is queue.delete-ok.
type QueueDeleteOk struct{ MessageCount uint32 }

func (*QueueDeleteOk) ID() ID                 { return 50<<16 | 41 }
func (m *QueueDeleteOk) fields(c codec) codec { return c.long(&m.MessageCount) }

// QueueUnbind is queue.unbind.
type QueueUnbind struct {
	Queue      string
	Exchange   string
	RoutingKey string
	Arguments  table.Table
}

func (*QueueUnbind) ID() ID { return 50<<16 | 50 }
func (m *QueueUnbind) fields(c codec) codec {
	return c.unused(2).shortText(&m.Queue).shortText(&m.Exchange).shortText(&m.RoutingKey).table(&m.Arguments)
}

// QueueUnbindOk is queue.unbind-ok.
type QueueUnbindOk struct{}

func (*QueueUnbindOk) ID() ID               { return 50<<16 | 51 }
func (*QueueUnbindOk) fields(c codec) codec { return c }
