package frame

import "github.com/ferrymq/ferrymq/transport/table"

// The methods of the classes connection, channel and access.

// ConnectionStart is connection.start.
type ConnectionStart struct {
	VersionMajor uint8
	VersionMinor uint8
	Properties   table.Table
	Mechanisms   string
	Locales      string
}

func (*ConnectionStart) ID() ID { return 10<<16 | 10 }
func (m *ConnectionStart) fields(c codec) codec {
	return c.octet(&m.VersionMajor).octet(&m.VersionMinor).table(&m.Properties).longText(&m.Mechanisms).longText(&m.Locales)
}

// ConnectionStartOk is connection.start-ok.
type ConnectionStartOk struct {
	Properties table.Table
	Mechanism  string
	Response   string
	Locale     string
}

func (*ConnectionStartOk) ID() ID { return 10<<16 | 11 }
func (m *ConnectionStartOk) fields(c codec) codec {
	return c.table(&m.Properties).shortText(&m.Mechanism).longText(&m.Response).shortText(&m.Locale)
}

// ConnectionSecure is connection.secure.
type ConnectionSecure struct{ Challenge string }

func (*ConnectionSecure) ID() ID                 { return 10<<16 | 20 }
func (m *ConnectionSecure) fields(c codec) codec { return c.longText(&m.Challenge) }

// ConnectionSecureOk is connection.secure-ok.
type ConnectionSecureOk struct{ Response string }

func (*ConnectionSecureOk) ID() ID                 { return 10<<16 | 21 }
func (m *ConnectionSecureOk) fields(c codec) codec { return c.longText(&m.Response) }

// ConnectionTune is connection.tune.
type ConnectionTune struct {
	ChannelMax uint16
	FrameMax   uint32
	Heartbeat  uint16
}

func (*ConnectionTune) ID() ID { return 10<<16 | 30 }
func (m *ConnectionTune) fields(c codec) codec {
	return c.short(&m.ChannelMax).long(&m.FrameMax).short(&m.Heartbeat)
}

// ConnectionTuneOk is connection.tune-ok.
type ConnectionTuneOk struct {
	ChannelMax uint16
	FrameMax   uint32
	Heartbeat  uint16
}

func (*ConnectionTuneOk) ID() ID { return 10<<16 | 31 }
func (m *ConnectionTuneOk) fields(c codec) codec {
	return c.short(&m.ChannelMax).long(&m.FrameMax).short(&m.Heartbeat)
}

// ConnectionOpen is connection.open.
type ConnectionOpen struct{ Vhost string }

func (*ConnectionOpen) ID() ID { return 10<<16 | 40 }
func (m *ConnectionOpen) fields(c codec) codec {
	return c.shortText(&m.Vhost).shortText(new(string)).unused(1)
}

// ConnectionOpenOk is connection.open-ok.
type ConnectionOpenOk struct{}

func (*ConnectionOpenOk) ID() ID               { return 10<<16 | 41 }
func (*ConnectionOpenOk) fields(c codec) codec { return c.shortText(new(string)) }

// ConnectionClose is connection.close.
type ConnectionClose struct {
	Code  uint16
	Text  string
	Cause ID
}

func (*ConnectionClose) ID() ID { return 10<<16 | 50 }
func (m *ConnectionClose) fields(c codec) codec {
	return c.short(&m.Code).shortText(&m.Text).id(&m.Cause)
}

// ConnectionCloseOk is connection.close-ok.
type ConnectionCloseOk struct{}

func (*ConnectionCloseOk) ID() ID               { return 10<<16 | 51 }
func (*ConnectionCloseOk) fields(c codec) codec { return c }

// ConnectionBlocked is connection.blocked.
type ConnectionBlocked struct{ Reason string }

func (*ConnectionBlocked) ID() ID                 { return 10<<16 | 60 }
func (m *ConnectionBlocked) fields(c codec) codec { return c.shortText(&m.Reason) }

// ConnectionUnblocked is connection.unblocked.
type ConnectionUnblocked struct{}

func (*ConnectionUnblocked) ID() ID               { return 10<<16 | 61 }
func (*ConnectionUnblocked) fields(c codec) codec { return c }

// ConnectionUpdateSecret is connection.update-secret.
type ConnectionUpdateSecret struct {
	Secret string
	Reason string
}

func (*ConnectionUpdateSecret) ID() ID { return 10<<16 | 70 }
func (m *ConnectionUpdateSecret) fields(c codec) codec {
	return c.longText(&m.Secret).shortText(&m.Reason)
}

// ConnectionUpdateSecretOk is connection.update-secret-ok.
type ConnectionUpdateSecretOk struct{}

func (*ConnectionUpdateSecretOk) ID() ID               { return 10<<16 | 71 }
func (*ConnectionUpdateSecretOk) fields(c codec) codec { return c }

// ChannelOpen is channel.open.
type ChannelOpen struct{}

func (*ChannelOpen) ID() ID               { return 20<<16 | 10 }
func (*ChannelOpen) fields(c codec) codec { return c.shortText(new(string)) }

// ChannelOpenOk is channel.open-ok.
type ChannelOpenOk struct{}

func (*ChannelOpenOk) ID() ID               { return 20<<16 | 11 }
func (*ChannelOpenOk) fields(c codec) codec { return c.longText(new(string)) }

// ChannelFlow is channel.flow.
type ChannelFlow struct{ Active bool }

func (*ChannelFlow) ID() ID                 { return 20<<16 | 20 }
func (m *ChannelFlow) fields(c codec) codec { return c.bits(&m.Active) }

// ChannelFlowOk is channel.flow-ok.
type ChannelFlowOk struct{ Active bool }

func (*ChannelFlowOk) ID() ID                 { return 20<<16 | 21 }
func (m *ChannelFlowOk) fields(c codec) codec { return c.bits(&m.Active) }

// ChannelClose is channel.close.
type ChannelClose struct {
	Code  uint16
	Text  string
	Cause ID
}

func (*ChannelClose) ID() ID { return 20<<16 | 40 }
func (m *ChannelClose) fields(c codec) codec {
	return c.short(&m.Code).shortText(&m.Text).id(&m.Cause)
}

// ChannelCloseOk is channel.close-ok.
type ChannelCloseOk struct{}

func (*ChannelCloseOk) ID() ID               { return 20<<16 | 41 }
func (*ChannelCloseOk) fields(c codec) codec { return c }

// AccessRequest is access.request.
type AccessRequest struct{ Realm string }

func (*AccessRequest) ID() ID { return 30<<16 | 10 }
func (m *AccessRequest) fields(c codec) codec {
	return c.shortText(&m.Realm).unused(1)
}

// AccessRequestOk is access.request-ok.
type AccessRequestOk struct{ Ticket uint16 }

func (*AccessRequestOk) ID() ID                 { return 30<<16 | 11 }
func (m *AccessRequestOk) fields(c codec) codec { return c.short(&m.Ticket) }
