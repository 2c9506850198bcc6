package management

import (
	"context"
	"hash/crc32"
	"time"

	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
)

// maxAlike is how many large requests of one user for one path run at once. More would take the memory of all
// other answers, and slow each other until none ends in time.
const maxAlike = 4

// turns has the running requests by a hash of user and path, so that its size is fixed.
type turns [256]chan struct{}

func newTurns() (t turns) {
	for i := range t {
		t[i] = make(chan struct{}, maxAlike)
	}
	return t
}

// take waits for a turn, and returns the function that ends it.
func (t *turns) take(ctx context.Context, user, path string) (end func(), _ error) {
	running := t[uint8(crc32.ChecksumIEEE([]byte(user+path)))]
	select {
	case running <- struct{}{}:
		return func() { <-running }, nil
	case <-ctx.Done():
	case <-time.After(door.RequestTimeout / 2):
	}
	return nil, door.Problemf(api.CodeBusy, "too many requests for this path at once: nothing was done, so try again")
}
