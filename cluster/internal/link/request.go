package link

import (
	"context"
	"sync"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Answer returns a handler that decodes the request, calls f and encodes the result.
func Answer[Q, R any](f func(ctx context.Context, from string, q Q) (R, error)) RequestHandler {
	return func(ctx context.Context, from string, body []byte) ([]byte, error) {
		var q Q
		if err := transport.Unmarshal(body, &q); err != nil {
			return nil, transport.Errorf(api.CodeMalformed, "%v", err)
		}
		r, err := f(ctx, from, q)
		if err != nil {
			return nil, err
		}
		return transport.Marshal(&r), nil
	}
}

// Ask sends a request to a node and decodes the reply.
func Ask[Q, R any](ctx context.Context, p *Peers, node, kind string, q Q) (r R, err error) {
	body, err := p.Request(ctx, node, kind, transport.Marshal(&q))
	if err != nil {
		return r, err
	}
	if err := transport.Unmarshal(body, &r); err != nil {
		return r, transport.Errorf(api.CodeMalformed, "answer to %q: %v", kind, err)
	}
	return r, nil
}

// AskAll sends a request to several nodes at once. It returns the replies of those that
// answered, in any order.
func AskAll[Q, R any](ctx context.Context, p *Peers, nodes []string, kind string, q Q) (replies []R) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, node := range nodes {
		wg.Go(func() {
			r, err := Ask[Q, R](ctx, p, node, kind, q)
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				replies = append(replies, r)
			}
		})
	}
	wg.Wait()
	return replies
}
