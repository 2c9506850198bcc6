// Package doorcall has the calls of the Go client that only the doors use. As methods of client.Conn they would be a
// promise to all users. Package client sets the variables, and conn is always a *client.Conn.
package doorcall

import (
	"context"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

var (
	// ReadKeys returns the keys of the bindings of an exchange, from first on: see transport.QueryKeys.
	ReadKeys func(ctx context.Context, conn any, exchange, first string) (transport.KeyList, error)
	// RelabelExchange removes and sets labels of an exchange: see transport.ExchangeRelabel.
	RelabelExchange func(ctx context.Context, conn any, exchange string, set []api.Label, remove []string) error
)
