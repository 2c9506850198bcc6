package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
)

const (
	watchTime = 200 * time.Millisecond // between two looks at the cluster
	stateTime = 3 * time.Second        // between two lines of state
)

// screen prints lines. On a terminal it keeps a table below them.
type screen struct {
	mu    sync.Mutex
	out   io.Writer
	table string
}

func (s *screen) print(lines string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.draw(lines, s.table)
}

func (s *screen) setTable(table string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.draw("", table)
}

// draw writes over the last table.
func (s *screen) draw(lines, table string) {
	if n := strings.Count(s.table, "\n"); n > 0 {
		lines = fmt.Sprintf("\x1b[%dA\x1b[J", n) + lines // n lines up, and clear from there
	}
	s.table = table
	fmt.Fprint(s.out, lines+table)
}

// say prints a line with the time since the beginning.
func (s *shop) say(format string, args ...any) {
	s.screen.print(fmt.Sprintf("%6.1fs  %s\n", time.Since(s.began).Seconds(), fmt.Sprintf(format, args...)))
}

// watch shows the state of the queues: on a terminal as a table, elsewhere as a line
// every few seconds. It says at once when the leader or the circuit breaker changes.
// A live shop prints only these changes, because its user types between the lines.
// Stale reads work without a leader, too.
func (s *shop) watch(ctx context.Context) {
	defer s.screen.setTable("")
	breaker, leader, printed := client.BreakerClosed, "", time.Now()
	for sleep(ctx, watchTime) == nil {
		all, err := s.queues(ctx, client.Stale())
		if err != nil {
			continue // the connection moves to another node
		}
		// Open and half open alternate while the provider is down.
		if now := all[orders.Email].Breaker.State; now != breaker && now != client.BreakerHalfOpen {
			breaker = now
			s.say("the circuit breaker of email is %v", now)
		}
		c, err := s.conn.Cluster(ctx, client.Stale())
		if err == nil && len(c.Groups) > 0 && c.Groups[0].Leader != "" && c.Groups[0].Leader != leader {
			leader = c.Groups[0].Leader
			s.say("the leader is %s", leader)
		}
		if s.terminal {
			s.screen.setTable(table(all))
		} else if s.user == nil && time.Since(printed) >= stateTime {
			printed = time.Now()
			s.say("%d shipped; waiting: %s", all[orders.Shipping].Acked, summary(all))
		}
	}
}

// table has a line for each stage.
func table(all map[string]client.QueueInfo) string {
	var text strings.Builder
	fmt.Fprintf(&text, "\n%-10s %7s %7s %9s %7s %7s  %s\n", "queue", "ready", "leased", "retrying", "acked", "dead", "breaker")
	for _, name := range stages {
		q := all[name]
		fmt.Fprintf(&text, "%-10s %7d %7d %9d %7d %7d  %v\n", name, q.Ready, q.Leased, q.Retrying, q.Acked, q.Dead, q.Breaker.State)
	}
	return text.String()
}

// summary lists how many messages each stage has.
func summary(all map[string]client.QueueInfo) string {
	var parts []string
	for _, name := range stages {
		parts = append(parts, fmt.Sprintf("%s %d", name, messages(all[name])))
	}
	return strings.Join(parts, ", ")
}

// messages returns the number of messages in a queue, in any state.
func messages(q client.QueueInfo) uint64 {
	return q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked
}
