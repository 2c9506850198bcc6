package basic

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// firstCredit is the credit with which a consumer without a prefetch starts.
	firstCredit = 64
	// A consumer keeps a credit up to plainCredit, or idleCredit if it has asked for that much. More is
	// halved if less than a quarter of it was used for reviewAfter.
	plainCredit = 128
	idleCredit  = 1024
	reviewAfter = 5 * time.Second
	// fullSpeedCredit is enough for any rate. A consumer has shown that it needs more once it has used up its
	// credit, and has settled nothing for stalledAfter, or less than one part in movingPart of it in reviewAfter.
	fullSpeedCredit = 4096
	stalledAfter    = time.Second
	movingPart      = 4

	// The credit of a session grows up to these sums, so that some is left for new consumers.
	shareWithoutPrefetch = api.MaxSessionCredit / 2
	shareWithPrefetch    = api.MaxSessionCredit * 15 / 16
	// burstCredit is the highest first credit with automatic acks. It leaves most of the share to other consumers.
	burstCredit = shareWithoutPrefetch / 4
	// Beyond the first share a new consumer gets this part of the rest, so that 1,024 consumers fit.
	scarcePart = 256

	// A settle that would free more bytes than so many windows waits until the cluster has the lower credit.
	freedWindows = 4

	// The window of a consumer is the most bytes that it is sent while its client does not read. minWindow has
	// room for any message when half of it is used, because 1 MiB of credit also admits a large one.
	minWindow = 2 << 20
	maxWindow = 8 << 20
	// windowPart is the part of the spare memory for deliveries that the window of a new consumer has.
	windowPart = 8

	// unackedBytes is the memory of an unacked message without its body, with the room that the collector needs.
	unackedBytes = 1280
	// leastCredit is the credit that a consumer has paid for when it was admitted.
	leastCredit = 16

	// More credit may use the pool of connections up to so many quarters. The rest is for new connections.
	quartersUnused = 1 // before the consumer has shown that it needs the credit
	quartersGreedy = 2 // without a prefetch, above plainCredit
	quartersNeeded = 3
)

func windowOf(deliveries *budget.Pool) int {
	return min(max(deliveries.Spare()/windowPart, minWindow), maxWindow)
}

// creditPool shares the credit of a session between its consumers.
type creditPool struct {
	mu   sync.Mutex
	used int
}

// take returns up to n messages of credit, as far as the sum stays within share.
func (p *creditPool) take(n, share int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n = max(0, min(n, share-p.used))
	p.used += n
	return n
}

// takeFirst returns the credit of a new consumer: n while the pool is half empty, less and less when it is
// nearly used up, and at least 1.
func (p *creditPool) takeFirst(n int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	scarce := min(firstCredit, (api.MaxSessionCredit-p.used)/scarcePart)
	n = min(n, max(shareWithoutPrefetch-p.used, scarce, 1))
	p.used += n
	return n
}

// left returns the most that take would return.
func (p *creditPool) left(share int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(0, share-p.used)
}

func (p *creditPool) give(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.used -= n
}

// allowance is how much a consumer may hold.
type allowance struct{ messages, bytes int }

// credit returns the messages as the client takes them.
func (a allowance) credit() int { return cmp.Or(a.messages, client.NoCredit) }

// credit decides the allowance of a consumer, and sends it to the cluster. Each change is a log entry, so the
// allowance changes in large steps, and only one change is under way at a time.
type credit struct {
	pool   *creditPool
	memory *budget.Account // of the consumer; closed by end
	least  int             // see kept

	mu        sync.Mutex
	set       func(allowance) error // nil before start and after end
	ended     bool
	window    int  // bytes
	pauses    int  // calls of pause without their resume
	grown     int  // messages of reserved for which the account has memory
	limit     int  // the prefetch; 0: none
	isShut    bool // a link asks for no message
	repeats   bool // the allowance must be sent, also if the cluster has it
	wanted    allowance
	granted   allowance     // the allowance in the cluster
	reserved  int           // messages from the pool, at least those of wanted and granted
	leased    int           // messages that were received, and whose settles are not answered
	peak      int           // of leased, since the last review
	settledAt time.Time     // when the last settle was answered
	fullSince time.Time     // when it used up fullSpeedCredit or more; valid while toMove is above 0
	toMove    int           // settles that will show that its messages move
	written   int           // bytes of the unacked messages that the socket has taken
	changing  chan struct{} // closed when granted has followed wanted; nil if it has
	refused   bool          // the last change has failed; the review tries again
	review    *time.Timer   // nil if none is planned
}

// newCredit returns the credit of a consumer. Without a limit it begins with start messages.
func newCredit(pool *creditPool, memory *budget.Account, window, limit, start int) *credit {
	n := pool.takeFirst(cmp.Or(limit, start))
	c := &credit{pool: pool, memory: memory, least: max(start, plainCredit), window: window, limit: limit, reserved: min(n, leastCredit)}
	c.grow(n-c.reserved, quartersUnused)
	// If the node lacks the memory for a large start, try smaller ones.
	for limit == 0 && c.reserved < n && n > firstCredit {
		n = max(n/2, firstCredit)
		c.grow(pool.take(n-c.reserved, shareWithoutPrefetch), quartersUnused)
	}
	c.wanted = allowance{c.reserved, window}
	c.granted = c.wanted
	return c
}

// first returns the allowance with which the consumer starts.
func (c *credit) first() allowance {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.granted
}

// start allows changes, which set makes. It may wait.
func (c *credit) start(set func(allowance) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.set = set
	c.plan()
}

// end allows no more changes. The pool gets the credit back when the last message is settled.
func (c *credit) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.memory.Close()
	c.set, c.ended = nil, true
	if c.review != nil {
		c.review.Stop()
	}
	c.giveBack()
}

// setLimit changes the prefetch. If the cluster must lower the credit, it returns a channel that is
// closed afterwards.
func (c *credit) setLimit(limit int) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = limit
	c.plan()
	if limit > 0 && c.reserved > limit {
		return c.changing
	}
	return nil
}

// shut lets the consumer of a link start without credit.
func (c *credit) shut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isShut = true
	c.granted = c.next()
}

// ask is setLimit for a link. 0 is no credit at all, and a higher limit takes effect before it is used. With repeat,
// the cluster gets the allowance even if it has not changed. ask returns a channel that is closed when the cluster
// has it, or nil.
func (c *credit) ask(limit int, repeat bool) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit, c.isShut, c.repeats = max(limit, 1), limit == 0, c.repeats || repeat
	if limit > c.wanted.messages && !c.ended {
		c.grow(c.pool.take(min(limit, leastCredit)-c.reserved, shareWithPrefetch), quartersUnused)
		c.grow(c.pool.take(limit-c.reserved, shareWithoutPrefetch), quartersUnused)
		c.wanted.messages = min(limit, c.reserved)
	}
	c.plan()
	return c.changing
}

// pause lowers the credit to one message until resume, and waits for the cluster. All earlier deliveries have
// arrived then. The window stays small afterwards.
func (c *credit) pause(ctx context.Context) {
	c.mu.Lock()
	c.pauses++
	c.window, c.refused = minWindow, false
	c.plan()
	done := c.changing
	c.mu.Unlock()
	if done != nil {
		_ = awaitAll(ctx, []<-chan struct{}{done}) // the connection is closing
	}
}

func (c *credit) resume() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pauses--
	c.plan()
}

// next returns the allowance that the cluster should have. The mutex is held.
func (c *credit) next() allowance {
	switch {
	case c.isShut:
		return allowance{0, c.wanted.bytes}
	case c.pauses > 0:
		return allowance{1, c.window}
	}
	return c.wanted
}

func (c *credit) received(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leased += n
	c.peak = max(c.peak, c.leased)
	c.plan()
}

// isHalfUsed reports whether the consumer holds at least half of the messages that it may, or if so many
// bytes are half of its window.
func (c *credit) isHalfUsed(bytes int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return 2*c.leased >= c.granted.messages || 2*bytes >= c.window
}

func (c *credit) settled() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leased--
	c.settledAt = time.Now()
	c.toMove = max(0, c.toMove-1)
	if c.ended {
		c.giveBack()
	}
}

// addWritten counts bytes that the socket has taken, or with a negative number those that are about to be
// settled. If their settle must wait, it returns a channel that is closed afterwards.
func (c *credit) addWritten(bytes int) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.written += bytes
	c.planBytes()
	c.change()
	if c.granted.bytes-c.written > freedWindows*c.window {
		return c.changing
	}
	return nil
}

// lowerCredit takes the bytes of messages from the credit of their consumers, before they are settled.
// Otherwise the cluster would answer one ack for a gigabyte with another, however slowly the client reads.
func lowerCredit(ctx context.Context, list []unacked) {
	var changes []<-chan struct{}
	for i := range list {
		if u := &list[i]; u.consumer != nil {
			if done := u.consumer.credit.addWritten(-u.bytes); done != nil {
				changes = append(changes, done)
			}
		}
	}
	_ = awaitAll(ctx, changes) // the connection is closing
}

// awaitAll waits for changes of credit.
func awaitAll(ctx context.Context, changes []<-chan struct{}) error {
	for _, done := range changes {
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// plan decides the allowance, and begins to change it. The mutex is held.
func (c *credit) plan() {
	if c.set == nil {
		return
	}
	starved := false
	switch have := c.wanted.messages; {
	case c.limit > 0 && have >= c.limit:
		c.wanted.messages = c.limit
	case c.leased >= have:
		goal, share, quarters := c.nextStep()
		// Messages that move take up to twice unackedBytes, which could raise the alarm of a nearly full node.
		if c.limit == 0 && goal > fullSpeedCredit {
			if c.toMove == 0 {
				c.fullSince, c.toMove = time.Now(), have/movingPart
			}
			if time.Since(c.settledAt) < stalledAfter && time.Since(c.fullSince) < reviewAfter {
				quarters = quartersUnused
			}
		}
		c.grow(c.pool.take(goal-c.reserved, share), quarters)
		c.wanted.messages = min(goal, c.reserved)
		starved = c.leased >= c.wanted.messages && c.wanted.messages < goal
	}
	c.planBytes()
	c.change()
	if c.review == nil && (starved || c.refused || c.wanted.messages > c.kept()) {
		c.review = time.AfterFunc(reviewAfter, c.reconsider)
	}
}

// nextStep returns the credit that the consumer asks for when it has used up its own, and how much of the
// session's credit and of the node's memory may be in use then. The mutex is held.
func (c *credit) nextStep() (goal, share, quarters int) {
	switch goal = max(2*c.wanted.messages, firstCredit); {
	case c.limit > 0:
		return min(goal, c.limit), shareWithPrefetch, quartersNeeded
	case goal > plainCredit:
		return goal, shareWithoutPrefetch, quartersGreedy
	}
	return goal, shareWithoutPrefetch, quartersNeeded
}

// kept returns the credit that the consumer may have without using it. The mutex is held.
func (c *credit) kept() int { return min(max(c.limit, c.least), idleCredit) }

// grow adds credit from the pool. Above leastCredit the node must have the memory for it. The mutex is held.
func (c *credit) grow(n, quarters int) {
	if above := min(n, c.reserved+n-leastCredit); above > 0 {
		if !c.memory.TakeSpare(above*unackedBytes, quarters) {
			c.pool.give(n)
			return
		}
		c.grown += above
	}
	c.reserved += n
}

// planBytes keeps the credit in bytes between half a window and a whole one above the unacked bytes that the
// socket has taken.
func (c *credit) planBytes() {
	if ahead := c.wanted.bytes - c.written; ahead < c.window/2 || ahead > c.window {
		c.wanted.bytes = min(max(c.written+c.window*3/4, c.window), api.MaxCreditBytes)
	}
}

// reconsider gives up credit that is not used, and asks again for credit that was not to be had.
func (c *credit) reconsider() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if have := c.wanted.messages; have > c.kept() && c.peak < have/4 {
		c.wanted.messages = max(have/2, c.kept())
	}
	c.review, c.refused, c.peak = nil, false, c.leased
	c.plan()
}

// change starts a goroutine that sends the wanted allowance, unless one runs. The mutex is held.
func (c *credit) change() {
	if c.changing != nil || !c.differs() {
		return
	}
	c.changing, c.repeats = make(chan struct{}), false
	go func(set func(allowance) error, next allowance) {
		for more := true; more; {
			next, more = c.changed(next, set(next))
		}
	}(c.set, c.next())
}

func (c *credit) differs() bool {
	return (c.next() != c.granted || c.repeats) && c.set != nil && !c.refused
}

// changed takes the result of a change, and returns the next one.
func (c *credit) changed(to allowance, err error) (next allowance, more bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.refused = err != nil; !c.refused {
		c.granted = to
	}
	c.giveBack()
	c.plan()
	if c.differs() {
		c.repeats = false
		return c.next(), true
	}
	close(c.changing)
	c.changing = nil
	return allowance{}, false
}

// giveBack returns the credit that the consumer no longer needs to the pool. The mutex is held.
func (c *credit) giveBack() {
	needed := max(c.wanted.messages, c.granted.messages)
	if c.ended && c.leased == 0 {
		needed = 0
	}
	if c.reserved > needed {
		c.pool.give(c.reserved - needed)
		freed := min(c.grown, c.reserved-needed)
		c.memory.Give(freed * unackedBytes)
		c.reserved, c.grown = needed, c.grown-freed
	}
}
