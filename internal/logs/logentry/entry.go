// Package logentry converts entries of the Raft log to those of package logjson,
// for `ferry log dump` and for the simulation.
//
// It neither reads the log nor applies it.
package logentry

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/logs/logjson"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Of converts an entry of the log. Raft's own entries (the first of a term, a
// change of members) have no commands.
func Of(l *raft.Log) (logjson.Entry, error) {
	e := logjson.Entry{Index: l.Index, Term: l.Term}
	if l.Type != raft.LogCommand {
		return e, nil
	}
	if e.Void = cluster.Skipped(l); e.Void && len(l.Data) == 0 {
		return e, nil // it only moves the end of the log
	}
	e.Data = l.Data
	head, commands, err := command.DecodeEntry(l.Data)
	if err != nil {
		return e, fmt.Errorf("entry %d: %w", l.Index, err)
	}
	e.WallMillis, e.LeaseMillis, e.SteadyMillis = head.Clock.WallMillis, head.Clock.LeaseMillis, head.Clock.SteadyMillis
	for _, x := range commands {
		e.Commands = append(e.Commands, describe(x))
	}
	return e, nil
}

func describe(x command.Command) (c logjson.Command) {
	switch x := x.(type) {
	case *command.Leader:
		c.Node = x.Node
	case *command.DetachNode:
		c.Node = x.Node
	case *command.ProcessEnded:
		c.Node, c.Boot = x.Node, x.Boot
	case *command.Pace:
		c.Queue, c.EveryMillis = x.Queue, x.EveryMillis
	case *command.Brake:
		c.Window, c.AckedMillis, c.EveryMillis, c.Widened = x.Window, x.AckedMillis, x.EveryMillis, x.Widened
	case *command.Open:
		c.Session, c.IdleMillis, c.User = id(x.Session), x.IdleExpiryMillis, x.Principal
	case *command.Attach:
		c.Session, c.Epoch, c.Node, c.Resume, c.Tokens = id(x.Session), x.Epoch, x.Node, x.Resume, x.Tokens
		c.Connection, c.Again, c.User, c.Revision, c.Boot = x.Connection, x.Again, x.Principal, x.Revision, x.Boot
	case *command.Detach:
		c.Session, c.Connection, c.Epoch, c.Node, c.Cause = id(x.Session), x.Connection, x.Epoch, x.Node, cause(x.Cause)
	case *command.End:
		c.Session, c.Connection, c.Epoch = id(x.Session), x.Connection, x.Epoch
	case *command.Credit:
		c.Session, c.Connection, c.Epoch = id(x.Session), x.Connection, x.Epoch
		c.Consumer, c.Through = x.Consumer, x.Through
	case *command.Await:
		c.Session, c.Connection, c.Epoch, c.Number = id(x.Session), x.Connection, x.Epoch, x.Number
	case *command.AccessSet:
		c.Revision, c.Document = x.Revision, fmt.Sprintf("%x", sha256.Sum256(slices.Concat(x.Document, x.Extras)))
		c.Whole, c.KeepRoutes, c.OwnAlternates = x.Whole, x.KeepRoutes, x.OwnAlternates
	case *command.PoliciesDone:
		c.Revision = x.Revision
	case *command.Certificates:
		c.User, c.Allowed = x.User, x.Allowed
	case *command.LayoutSet:
		c.Revision, c.Layout = x.Revision, string(x.Document)
	case *command.Copy:
		c.Layout = string(x.Layout)
		if len(x.Access) > 0 {
			c.Document = fmt.Sprintf("%x", sha256.Sum256(x.Access))
		}
	case *command.ScheduleTick:
		for _, t := range x.Ticks {
			c.Ticks = append(c.Ticks, logjson.Tick(t))
		}
	case *command.SetVersion:
		c.Version = uint16(x.Version)
	default:
		c = traffic(x)
	}
	c.Kind = x.Kind().String()
	return c
}

// traffic converts the commands of producers and consumers.
func traffic(x command.Command) (c logjson.Command) {
	switch x := x.(type) {
	case *command.Publish:
		c = numbered(&x.OpHeader)
		c.Queue, c.Messages = x.Queue, messages(x.Records, x.Count)
		c.Stop = named(stops[:], uint8(x.Stop))
	case *command.Route:
		c = numbered(&x.OpHeader)
		c.Messages, c.Stop = routedMessages(x.Records, x.Count), named(stops[:], uint8(x.Stop))
	case *command.Settle:
		c = numbered(&x.OpHeader)
		c.Items = items(x.Items)
	case *command.Commit:
		c = numbered(&x.OpHeader)
		c.Items, c.Step = items(x.Settles), x.Replay
		for _, p := range x.Publishes {
			convert := messages
			if p.Routed() {
				convert = routedMessages
			}
			c.Publishes = append(c.Publishes, logjson.Publishing{Queue: p.Queue, Messages: convert(p.Records, p.Count)})
		}
	case *command.Request:
		c = numbered(&x.OpHeader)
		c.Queue, c.NoRetry, c.Taken, c.Messages = x.Queue, x.NoRetry, x.Taken, messages(x.Records, 1)
		c.WithinMillis, c.Polled = x.WithinMillis, x.Polled
	case *command.Reply:
		c = numbered(&x.OpHeader)
		c.Items = []logjson.Item{{Incarnation: x.Incarnation, Place: x.Place, Token: x.Token, Action: "reply"}}
		c.Messages = messages(x.Records, 1)
	case *command.Consume:
		c = numbered(&x.OpHeader)
		c.Consumer, c.Queue, c.NoAck, c.LeaseMillis = x.Consumer, x.Queue, x.NoAck, x.LeaseMillis
		c.CreditMessages, c.CreditBytes, c.Concurrency, c.Sole = x.CreditMessages, x.CreditBytes, x.Concurrency, x.Sole
		c.Priority, c.Grows = x.Priority, x.Grows
	case *command.SetCredit:
		c = numbered(&x.OpHeader)
		c.Consumer, c.CreditMessages, c.CreditBytes = x.Consumer, x.CreditMessages, x.CreditBytes
	case *command.Take:
		c = numbered(&x.OpHeader)
		c.Consumer, c.Queue, c.CreditMessages, c.CreditBytes = x.Consumer, x.Queue, x.MaxMessages, x.MaxBytes
		c.LeaseMillis, c.QueueLease, c.Door, c.AttemptID = x.LeaseMillis, x.QueueLease, x.Door, x.AttemptID
	case *command.Cancel:
		c = numbered(&x.OpHeader)
		c.Consumer, c.Return = x.Consumer, x.Return
	default:
		c = administration(x)
	}
	return c
}

func id(s api.SessionID) string { return hex.EncodeToString(s[:]) }

func numbered(h *command.OpHeader) logjson.Command {
	return logjson.Command{Session: id(h.Session), Connection: h.Connection, Epoch: h.Epoch, Number: h.Number,
		AnsweredThrough: h.AnsweredThrough, Ordered: h.Ordered, Predecessor: h.Predecessor}
}

// Names of numbers. A default has no name.
var (
	actions = [...]string{api.ActionAck: "ack", api.ActionNack: "nack", api.ActionReject: "reject", api.ActionExtend: "extend", api.ActionForward: "forward",
		api.ActionHold: "hold"}
	reasons = [...]string{api.ReasonMessage: "message", api.ReasonDownstream: "downstream", api.ReasonShutdown: "shutdown",
		api.ReasonUnstarted: "unstarted", api.ReasonAbandoned: "abandoned", api.ReasonLeft: "left", api.ReasonReleased: "released"}
	causes = [...]string{command.DetachConnection: "connection", command.DetachNodeLost: "node"}

	amendments = [...]string{api.AmendDelete: "delete", api.AmendMove: "move", api.AmendRequeue: "requeue",
		api.AmendSchedule: "schedule", api.AmendEdit: "edit"}
	stops          = [...]string{api.StopBrief: "brief", api.StopBusy: "busy"}
	breakerActions = [...]string{api.BreakerOpen: "open", api.BreakerClose: "close"}
)

func cause(c command.DetachCause) string { return named(causes[:], uint8(c)) }

// named returns the name of a number, "" for 0, the number itself if it has none.
func named(names []string, n uint8) string {
	if int(n) < len(names) {
		return names[n]
	}
	return strconv.Itoa(int(n))
}
