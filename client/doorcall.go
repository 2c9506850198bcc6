package client

import (
	"context"

	"github.com/ferrymq/ferrymq/internal/doorcall"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The callers check the machine version.
func init() {
	doorcall.ReadKeys = func(ctx context.Context, conn any, exchange, first string) (list transport.KeyList, err error) {
		q := transport.Query{Kind: transport.QueryKeys, Name: exchange, After: first}
		err = conn.(*Conn).query(ctx, "read bindings", q, &list, nil)
		return list, err
	}
	doorcall.RelabelExchange = func(ctx context.Context, conn any, exchange string, set []api.Label, remove []string) error {
		m := transport.ExchangeRelabel{Name: exchange, Set: set, Remove: remove}
		return conn.(*Conn).change(ctx, transport.OpExchangeRelabel, "change exchange", exchange, &m, &m.OpHeader)
	}
}
