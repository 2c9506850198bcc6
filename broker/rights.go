package broker

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// This file lists the rights that each request needs. conn.submit checks every command, conn.query
// every query, and conn.control every control. A request that is not listed needs the right admin.

// rights are those of one user under one revision of the rules.
type rights struct {
	rules *access.Rules
	user  *access.User
}

func newRights(rules *access.Rules, user string) rights { return rights{rules, rules.User(user)} }

func (r rights) may(verb access.Verb, name string) bool { return r.rules.May(r.user.Name, verb, name) }

// need returns the refusal for the first right on a name that the user lacks, or "".
func (r rights) need(name string, verbs ...access.Verb) string {
	for _, verb := range verbs {
		switch {
		case r.may(verb, name):
		case verb == access.Admin:
			return fmt.Sprintf("user %s lacks the right admin", r.user.Name)
		case verb == access.Any:
			return fmt.Sprintf("user %s has no right on %.200q", r.user.Name, name)
		default:
			return fmt.Sprintf("user %s lacks the right %v on %.200q", r.user.Name, verb, name)
		}
	}
	return ""
}

// checkCommand returns why the user may not submit a command, or "".
func (r rights) checkCommand(x command.Command) string {
	if r.user.Admin {
		return ""
	}
	switch x := x.(type) {
	case *command.Settle, *command.Reply, *command.Cancel, *command.Await, *command.Attach, *command.End:
		return "" // the session or the lease is the right
	case *command.Publish:
		return r.checkPublish(x.Queue, x.Records, x.Count)
	case *command.Request:
		return r.checkPublish(x.Queue, x.Records, 1)
	case *command.Commit:
		for _, p := range x.Publishes {
			if why := r.checkPublish(p.Queue, p.Records, p.Count); why != "" {
				return why
			}
		}
		return ""
	case *command.Consume:
		return r.need(x.Queue, access.Consume)
	case *command.Subscribe:
		return cmp.Or(r.need(x.Topic, access.SubscribeVerbs(x.Required)...), r.need(x.Queue, access.Manage))
	case *command.TopicDelete:
		if !x.IfUnused && !r.may(access.Manage, access.All) {
			return r.need(access.All, access.Manage) + ", which deleting a topic with all its subscriptions needs; with --if-unused, the right on the topic is enough"
		}
		return r.need(x.Topic, access.Manage)
	case *command.Amend:
		return r.checkAmend(x)
	case *command.QueueCreate, *command.QueueUpdate, *command.QueueDelete, *command.QueuePurge, *command.QueuePause,
		*command.Breaker, *command.GroupResume, *command.TenantWeight, *command.TopicCreate:
		return r.need(commandEvent(x).Name, access.Manage)
	}
	return r.need("", access.Admin)
}

func (r rights) checkPublish(name string, records []byte, count uint32) string {
	why := r.need(name, access.Publish)
	if why != "" || r.may(access.Publish, access.All) {
		return why
	}
	_ = transport.EachRecord(records, count, func(data []byte) error { // recordCheck has accepted them
		if why == "" {
			why = r.checkReplyTo(data)
		}
		return nil
	})
	return why
}

// checkReplyTo prevents that a responder publishes for a user where that user may not.
func (r rights) checkReplyTo(data []byte) string {
	var info record.Info
	if err := info.Peek(data); err != nil {
		return err.Error()
	}
	if !info.Present.Has(record.TagReplyTo) {
		return ""
	}
	if why := r.need(string(info.ReplyTo), access.Publish); why != "" {
		return why + ", the reply-to of the message"
	}
	return ""
}

func (r rights) checkAmend(x *command.Amend) string {
	switch x.Action {
	case api.AmendDelete, api.AmendRequeue, api.AmendSchedule:
		return r.need(x.Queue, access.Manage)
	case api.AmendMove:
		return cmp.Or(r.need(x.Queue, access.Manage, access.Consume), r.need(moveTarget(x), access.Publish))
	case api.AmendEdit:
		return cmp.Or(r.need(x.Queue, access.Manage, access.Consume, access.Publish), r.checkReplyTo(x.Record))
	}
	return r.need("", access.Admin)
}

// moveTarget returns the queue that messages are moved to.
func moveTarget(x *command.Amend) string {
	return cmp.Or(x.To, strings.TrimSuffix(x.Queue, api.DeadLetterSuffix))
}

// checkQuery returns why the user may not send a query, or "". The replies are filtered in
// visible.go.
func (r rights) checkQuery(q *transport.Query) string {
	switch q.Kind {
	case transport.QueryCluster, transport.QueryNodes, transport.QueryQueues, transport.QueryTopics:
		return ""
	case transport.QueryQueue, transport.QueryTopic, transport.QuerySubscriptions, transport.QueryTenants:
		return r.need(q.Name, access.Any)
	case transport.QueryExplain:
		return r.need(q.Name, access.Look)
	case transport.QueryBrowse:
		queue, contents := browseTarget(q)
		if contents {
			return r.need(queue, access.Look, access.Consume)
		}
		return r.need(queue, access.Look)
	case transport.QueryTrace:
		if r.rules.MaySome(r.user.Name, access.Look) {
			return ""
		}
		return fmt.Sprintf("user %s lacks the right look", r.user.Name)
	case transport.QueryConsumers:
		if q.Name == "" {
			return ""
		}
		return r.need(q.Name, access.Look)
	case transport.QueryConnections:
		if q.Name == "" || q.Name == r.user.Name {
			return ""
		}
		return r.need(access.All, access.Look)
	}
	return r.need("", access.Admin)
}

// browseTarget returns the queue of a browse, and whether it reveals contents of messages. A search
// for a header does.
func browseTarget(q *transport.Query) (queue string, contents bool) {
	var m transport.BrowseQuery
	if m.Decode(q.Body) != nil {
		return "", false
	}
	return m.Queue, m.Bodies || m.HeaderKey != ""
}

// currentRights returns the rights for a query or control, which the state machine does not guard
// against outdated rules. Any goroutine may call it.
func (c *conn) currentRights(ctx context.Context) (rights, error) {
	c.b.rules.refresh()
	if c.principal.User == access.AdminUser {
		return newRights(c.b.rules.applied.Load().Rules, access.AdminUser), nil
	}
	rules, err := c.b.awaitRules(ctx, false)
	if err == nil && !rules.Valid(c.principal, time.Now()) {
		err = transport.Errorf(api.CodeDenied, "%s", c.errLoggedOut().Message)
	}
	return newRights(rules, c.principal.User), err
}

// deny audits a refusal and returns it.
func (c *conn) deny(e AuditEvent, why string) *transport.Error {
	e.Code, e.Detail = api.CodeDenied, why
	c.audit(e)
	return transport.Errorf(api.CodeDenied, "%s", why)
}
