package client

import (
	"context"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// Internal has the calls that only FerryMQ's own servers and commands make.
//
// It is no promise: any release may change or remove its methods, and the types that only they use.
type Internal struct{ *Conn }

// Internal returns the calls for FerryMQ's own servers and commands. Other programs should not use it.
func (c *Conn) Internal() Internal { return Internal{c} }

// The other methods of Internal are beside the calls of Conn that they resemble. The callers of these three check the
// machine version.

// ReadKeys returns the keys of the bindings of an exchange, from first on, unless they still have the stamp: see
// transport.KeyList.
func (c Internal) ReadKeys(ctx context.Context, exchange, first, stamp string) (list transport.KeyList, err error) {
	q := transport.Query{Kind: transport.QueryKeys, Name: exchange, After: first, Body: []byte(stamp)}
	err = c.query(ctx, "read bindings", q, &list, nil)
	return list, err
}

// RelabelExchange removes and sets labels of an exchange: see transport.ExchangeRelabel.
func (c Internal) RelabelExchange(ctx context.Context, exchange string, set []api.Label, remove []string) error {
	m := transport.ExchangeRelabel{Name: exchange, Set: set, Remove: remove}
	return c.change(ctx, transport.OpExchangeRelabel, "change exchange", exchange, &m, &m.OpHeader)
}

// MarkRoute makes a route a part of a notification of SNS.
func (Internal) MarkRoute(r *Route, mark routed.Mark) { r.mark = mark }

// SetChecksum sets routed.Address.Checksum in a route with a mark.
func (Internal) SetChecksum(r *Route, checksum uint64) { r.checksum = checksum }
