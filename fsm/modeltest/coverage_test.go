package modeltest

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// percentMin is the least share of each kind of command. A kind with fewer commands is not
// tested sufficiently; see also commandsMin and reached.
const percentMin = 1

// coverage counts the commands, results and states of a whole run.
type coverage struct {
	entries, commands int
	kinds             map[command.Kind]int
	codes             map[api.Code]int
	causes            map[api.Cause]int
	answers           map[api.Code]int
	seen              map[string]int
}

func newCoverage() *coverage {
	return &coverage{kinds: map[command.Kind]int{}, codes: map[api.Code]int{}, causes: map[api.Cause]int{},
		answers: map[api.Code]int{}, seen: map[string]int{}}
}

func (c *coverage) note(commands []Command, a fsm.Applied) {
	c.entries++
	c.commands += len(commands)
	for i, x := range commands {
		c.kinds[x.Kind()]++
		r := a.Results[i]
		c.codes[r.Code]++
		c.causes[r.Cause]++
		c.seen[fmt.Sprintf("%s: %d, %d", kinds[x.Kind()], r.Code, r.Cause)]++
		for _, v := range r.Items {
			c.codes[v.Code]++
			c.causes[v.Cause]++
			c.seen[fmt.Sprintf("item of %s: %d, %d", kinds[x.Kind()], v.Code, v.Cause)]++
		}
	}
	for _, e := range a.Effects {
		switch {
		case e.Kind == fsm.EffectAnswer:
			c.answers[e.Code]++
		case e.Kind == fsm.EffectDeliver && e.Attempt == 1:
			c.seen["first deliveries"]++
		case e.Kind == fsm.EffectDeliver:
			c.seen["deliveries again"]++
		}
		c.see(e.Death != nil, "deliveries of the dead")
	}
}

// look counts the states that the model has now.
func (c *coverage) look(m *Model) {
	for _, q := range m.queues {
		c.see(q.dlq == nil && q.expired > 0, "dead letters that expired")
		for _, msg := range q.messages {
			c.see(msg.status == parked, "parked messages")
			c.see(msg.status == scheduled, "scheduled messages")
			c.see(msg.status == retrying, "retrying messages")
			c.see(msg.suspect, "messages blamed for a crash")
			c.see(msg.suspect && msg.status == leased, "messages leased alone")
			c.see(msg.reservedFor != nil, "messages that wait for a consumer")
			c.see(msg.reservedFor != nil && msg.subqueue.group != "" && q.holder(msg.subqueue) == msg.reservedFor, "such behind one of their group")
			c.see(msg.crashed && !msg.suspect, "messages after one crash")
			c.see(msg.aside, "suspects that are set aside")
			c.see(msg.status == leased && msg.holder.isTake(), "taken messages")
			c.see(msg.status == leased && msg.holder.isTake() && msg.subqueue.group != "", "taken messages of a group")
			c.see(q.isJob(msg), "unique jobs")
			c.see(q.isJob(msg) && msg.status == leased, "jobs that are leased")
			c.see(msg.successor, "successors")
			c.see(msg.takeRanOut, "messages whose take ran out")
			if msg.death != nil {
				c.seen["dead: "+msg.death.Reason]++
			}
		}
		for _, l := range q.subqueues {
			c.see(l.parked, "parked groups")
			c.see(l.parked && len(q.messagesOf(l)) == 0, "parked groups without messages")
			c.see(l.deadLettering, "dead-lettering groups")
			c.see(l.given > 1, "batches of a group")
		}
		c.see(q.reservation.consumer != nil, "reservations with an end")
		c.see(q.reservation.lapsed, "reservations that lapsed")
		c.see(len(q.ring) > 1, "tenants that take turns")
		c.see(q.active != nil, "exclusive queues with a consumer")
		c.see(len(q.window.entries) > 0, "windows with ids")
		c.see(q.replaced > 0, "replaced jobs")
		c.see(q.missed > 0, "subscriptions that missed something")
		if q.breaker != nil {
			c.see(q.breaker.state == api.BreakerIsOpen, "open breakers")
			c.see(q.breaker.state == api.BreakerHalfOpen, "breakers that probe")
			c.see(q.breaker.state == api.BreakerHalfOpen && q.breaker.round > 1, "later rounds of probes")
		}
		c.see(q.limited() && !q.hasToken(), "rates that are used up")
	}
	for _, h := range m.discarded {
		for _, msg := range h.messages {
			r, _ := m.requestOf(msg)
			c.see(r != nil, "discarded requests")
		}
	}
	for _, s := range m.sessions {
		for _, r := range s.requests {
			c.see(r.answered, "stored answers")
		}
	}
}

// hasDiscardedSubqueues reports whether discarded messages were ready in another subqueue
// than the default one.
func (m *Model) hasDiscardedSubqueues() bool {
	return slices.ContainsFunc(m.discarded, func(h *discarded) bool {
		return slices.ContainsFunc(h.messages, func(msg *message) bool { return msg.subqueue.number != 0 && msg.status == ready })
	})
}

func (c *coverage) see(is bool, what string) {
	if is {
		c.seen[what]++
	}
}

// roundsMax limits how often a test runs its histories to reach everything. Ten rounds are usual,
// because chance must give each machine version a whole history.
const roundsMax = 80

// checkUntil checks random histories, and more of them while chance has left a count below its floor.
func checkUntil(t *testing.T, reached func() bool, history func(*rapid.T)) {
	t.Helper()
	for range roundsMax {
		rapid.Check(t, history)
		if t.Failed() || reached() {
			return
		}
	}
}

// table returns the counts of the run, and how many of them are below their floor.
func (c *coverage) table(t *testing.T) (_ string, missed int) {
	t.Helper()
	var table strings.Builder
	line := func(what string, count, floor int) {
		mark := ""
		if count < floor {
			mark = fmt.Sprintf("  MISSED: at least %d", floor)
			missed++
		}
		fmt.Fprintf(&table, "%-28s %8d%s\n", what, count, mark)
	}
	line("commands", c.commands, commandsMin)
	for k := command.KindLeader; int(k) <= command.Kinds; k++ {
		if k >= command.KindAccessSet && k != command.KindTake && k != command.KindSetCredit {
			continue // the model has no users and no layout; fsm/access_test.go and fsm/ownership_test.go have random changes of them
		}
		line("command "+kinds[k], c.kinds[k], c.commands*percentMin/100)
	}
	for k := command.KindExchangeCreate; k <= command.KindUnbind; k++ { // they share one weight, and need version 3
		line("command "+kinds[k], c.kinds[k], c.commands*percentMin/1000)
	}
	for k := command.KindSchedule; k <= command.KindScheduleTick; k++ { // the same
		line("command "+kinds[k], c.kinds[k], c.commands*percentMin/1000)
	}
	line("command "+kinds[command.KindProcessEnded], c.kinds[command.KindProcessEnded], min(1, seenMin))
	line("command "+kinds[command.KindPace], c.kinds[command.KindPace], min(1, seenMin))
	line("command "+kinds[command.KindBrake], c.kinds[command.KindBrake], min(1, seenMin))
	for code := api.CodeOK; code <= api.CodeRefused; code++ {
		name, events := codes[code]
		ending, ends := answerCodes[code]
		if events {
			line("code "+name, c.codes[code], leastOf("code "+name))
		}
		if ends {
			line("answer "+ending, c.answers[code], leastOf("answer "+ending))
		}
		if !events && !ends && code != api.CodeUnsupported {
			t.Errorf("code %d is in no table", code)
		}
	}
	for cause := range api.CauseRequeued + 1 {
		if name, possible := causes[cause]; possible {
			line("cause "+name, c.causes[cause], leastOf("cause "+name))
		}
	}
	for v := command.VersionFirst; v <= command.VersionCurrent; v++ {
		what := fmt.Sprint("entries of version ", v)
		line(what, c.seen[what], entries)
	}
	for reason := api.DropExpired; reason <= api.DropReasons; reason++ {
		switch what := "dropped: " + reason.String(); reason {
		case api.DropDamaged, api.DropStopped: // see fsm/drops_test.go
		case api.DropReplaced: // see TestUniqueJobsAgainstModel
		default:
			line(what, c.seen[what], min(seenMin, 1))
		}
	}
	for _, what := range reached {
		line(what, c.seen[what], seenMin)
	}
	return table.String(), missed
}

// check fails the test if the run did not reach everything, and prints the table.
func (c *coverage) check(t *testing.T) {
	t.Helper()
	table, missed := c.table(t)
	if missed > 0 {
		t.Errorf("the run did not reach %d of what it must:\n%s", missed, table)
		return
	}
	if path := os.Getenv("MODELTEST_TABLE"); path != "" {
		if err := os.WriteFile(path, []byte(table), 0o600); err != nil {
			t.Error(err)
		}
	}
	t.Logf("%d entries:\n%s", c.entries, table)
}
