package transport

// SetCredit replaces the credit of a running consumer. A consumer that holds more keeps its messages,
// and gets no others until it is below the new credit.
type SetCredit struct {
	OpHeader
	Consumer       uint32
	CreditMessages uint32 // 0 means 32, and api.NoCredit none
	CreditBytes    uint32 `body:"required"` // 0 means 8 MiB
}

// AppendTo appends the encoded body.
func (s SetCredit) AppendTo(dst []byte) []byte { return appendBody(dst, &s) }

// Decode decodes the body.
func (s *SetCredit) Decode(payload []byte) error { return Unmarshal(payload, s) }
