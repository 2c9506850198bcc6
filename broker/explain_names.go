package broker

import (
	"context"
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// An explanation (explain.go) may name other queues, topics and exchanges. The client's node says for which user
// it asks. The node that answers hides the names in its facts, and then puts the facts into words.

// visibleExplanation answers the query "explain" on the client's node.
func (qs *queries) visibleExplanation(ctx context.Context, r rights, q routedQuery) (transport.QueryReply, error) {
	if r.may(access.Look, access.All) {
		q.Body = transport.Marshal(&transport.ExplainQuery{User: access.AdminUser})
		return qs.query(ctx, &q)
	}
	q.Body = transport.Marshal(&transport.ExplainQuery{User: r.user.Name, Users: r.rules.Revision()})
	return editedReply(ctx, qs, &q, r.hideOlderReasons)
}

// readerOf returns the rights for which this node words an explanation. The user "" has none.
func (qs *queries) readerOf(q *transport.Query) rights {
	var m transport.ExplainQuery
	if len(q.Body) == 0 { // a node of 0.10.0 asks, and hides the names itself
		m.User = access.AdminUser
	} else if transport.Unmarshal(q.Body, &m) != nil {
		m.User = ""
	}
	rules := qs.rules.applied.Load().Rules
	if rules.Revision() < m.Users {
		rules = qs.rules.refresh().Rules
	}
	if rules.Revision() < m.Users { // older rules could show a name that the user may no longer see
		m.User = ""
	}
	return newRights(rules, m.User)
}

// ownNames has the causes whose Name belongs to the explained queue. The names of all other causes need a right.
var ownNames = []string{api.ExplainParked, api.ExplainTenantsBusy, api.ExplainGroupsBusy, api.ExplainGroupsBlocked, api.ExplainGroupsParked}

// guardedName returns the name on which a user needs a right to see the key of a cause. That is its exchange,
// but a key of the default exchange is the name of a queue.
func guardedName(y *fsm.ExplainedCause) string {
	if y.Name == fsm.DefaultExchangeName {
		return y.Key
	}
	return y.Name
}

// hideCause hides the name and the key of a cause, if the user may not see them.
func (r rights) hideCause(y *fsm.ExplainedCause) {
	if slices.Contains(ownNames, y.Kind) {
		return
	}
	if r.hides(guardedName(y)) {
		y.Key = hiddenName
	}
	y.Name = r.shown(y.Name)
}

// olderNames has the reasons whose Name is another queue, a topic or an exchange in release 0.10.0.
var olderNames = []string{
	api.ExplainMissed, api.ExplainTopicUnseen, api.ExplainStopped, api.ExplainTopicRefuses, api.ExplainLimit,
	api.ExplainTargetMissing, api.ExplainTargetFull, api.ExplainTargetAlarm, api.ExplainTargetDenied, api.ExplainTargetTooSmall,
	api.ExplainTargetTaken, api.ExplainTargetHeld, api.ExplainSiblingHeld, api.ExplainBound, api.ExplainBindingStopped,
}

// hideOlderReasons replaces each text that may have a hidden name, if a node with an older build has worded it for
// all users.
func (r rights) hideOlderReasons(x *transport.ExplainReply) {
	if x.ForUser {
		return
	}
	for i := range x.Reasons {
		switch y := &x.Reasons[i]; {
		case slices.Contains(olderNames, y.Kind) && r.hides(y.Name):
			y.Name = hiddenName
		case y.Kind == api.ExplainTargetMissing && y.Name == fsm.DefaultExchangeName: // its key names a queue
		case y.Kind == api.ExplainRequeueLoop && !r.may(access.Admin, ""): // its command may name a policy
		default:
			continue
		}
		x.Reasons[i].Text = x.Reasons[i].Kind + ": the details are hidden until all nodes are upgraded. An administrator sees them"
	}
}
