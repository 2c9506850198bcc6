package door

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// MaxJobs limits the work that goes on at a node after its request was answered.
const MaxJobs = 32

// Go starts a job for the user who has logged in. It reserves memory and calls begin. If that succeeds, work
// runs on a goroutine of its own. When the node stops, ctx ends, and the connection works for another moment.
func (r *Request) Go(bytes int, begin func() error, work func(ctx context.Context, c *client.Conn)) error {
	p := r.port
	conn, release, err := p.pool.get(r.Context(), r.caller)
	if err != nil {
		return err
	}
	select {
	case p.jobs <- struct{}{}:
	default:
		release()
		return Problemf(api.CodeLimit, "this node runs %d tasks, which is its limit: wait for one, or cancel it", MaxJobs)
	}
	account := p.o.Budget.Connections.Open(nil)
	p.jobUsers.Store(account, r.caller.Principal.User)
	end := func() {
		p.jobUsers.Delete(account)
		account.Close()
		release()
		<-p.jobs
	}
	if err = errNoMemory; account.TakeSpare(bytes, 3) { // jobs are long, and must leave room for connections
		err = begin()
	}
	if err != nil {
		end()
		return err
	}
	go func() {
		defer end()
		work(p.stopping, conn)
	}()
	return nil
}

// jobsByUser returns the number of jobs of each user.
func (p *Port) jobsByUser() map[string]int {
	counts := map[string]int{}
	for _, user := range p.jobUsers.Range {
		counts[user.(string)]++
	}
	return counts
}

// awaitJobs waits for all jobs, and lets no other begin. It closes their connections if they are slow.
func (p *Port) awaitJobs() {
	defer time.AfterFunc(stopTimeout, p.pool.close).Stop()
	for range MaxJobs {
		p.jobs <- struct{}{}
	}
}
