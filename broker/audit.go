package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The audit log tells an operator who changed what, and who was refused. This file decides which requests get
// a line, and describes them. Package internal/audit writes the lines.
//
//   - Every request that is denied for lack of a right gets a line.
//   - An allowed operation gets one if its row in operations.go says so.
//   - An allowed query gets one if it is a browse for contents, or a search by a sender's ID (queryEvent).
//   - An allowed control, which is an administrative request, gets one with a few exceptions (auditControl).

// Audit adds an event to the audit log. Of equal refusals, the first is written at once, and the
// others as one line with their count.
func (b *Broker) Audit(e AuditEvent) { b.auditLog.Add(e) }

// audit adds an event of the connection's user.
func (c *conn) audit(e AuditEvent) {
	e.User, e.Identity, e.Address, e.Protocol = c.principal.User, c.principal.Identity, c.remote, c.protocol
	c.b.Audit(e)
}

// auditResult audits the outcome of a client's operation, if it needs a line. q.Event is set for the
// operations that are always audited. The others get a line here only if the state machine has denied them.
func (c *conn) auditResult(q *dispatch.Request, r *transport.Result) {
	if q.Event == nil {
		// Only the state machine can check the user and secret of a session, and the queue of a taken lease.
		// Denials by the broker got their line in intake.submit.
		if r.Code == api.CodeDenied && (q.Kind == command.KindOpen || q.Kind == command.KindAttach) {
			c.audit(AuditEvent{Op: "session " + q.Kind.String(), Code: r.Code, Detail: "the session has another user or secret"})
		}
		if (q.Kind == command.KindSettle || q.Kind == command.KindCommit) && deniedByState(r) {
			c.audit(AuditEvent{Op: q.Kind.String(), Code: api.CodeDenied, Detail: "the user lacks the right consume on the queue of a lease"})
		}
		return
	}
	// The operation has changed only a queue that ends with its session. Like consuming, that leaves nothing
	// behind, so it gets no line.
	if r.Temporary {
		return
	}
	e, failed := *q.Event, 0
	e.Code = r.Code
	if r.Code == api.CodeDenied {
		e.Detail = cmp.Or(r.Detail, e.Detail) // names the missing right
	}
	// An operation on several items has a verdict for each. The line says how many were refused.
	for _, v := range r.Items {
		if !v.Code.Accepted() {
			failed++
		}
	}
	if failed > 0 {
		e.Detail += fmt.Sprintf(", %d not changed", failed)
	}
	c.audit(e)
}

// deniedByState reports whether the state machine has denied an operation, or one of its items.
// A result with the Index 0 comes from no log entry, so it is a refusal by the broker.
func deniedByState(r *transport.Result) bool {
	return r.Index != 0 && (r.Code == api.CodeDenied || slices.ContainsFunc(r.Items, func(v api.Verdict) bool { return v.Code == api.CodeDenied }))
}

// queryEvent describes a query, and reports whether it is audited even if it is allowed.
func queryEvent(q *transport.Query) (e AuditEvent, always bool) {
	switch q.Kind {
	case transport.QueryAccess:
		return AuditEvent{Op: "access show"}, false
	case transport.QueryTimeline:
		// A search by a sender's ID reveals contents of messages.
		return AuditEvent{Op: "message search"}, searchesSenderID(q)
	case transport.QueryBrowse:
		queue, contents := browseTarget(q)
		if contents {
			return AuditEvent{Op: "message read", Name: queue}, true
		}
		return AuditEvent{Op: "query browse", Name: queue}, false
	}
	return AuditEvent{Op: "query " + q.Kind, Name: q.Name}, false
}

// controlOps has the names of controls in the audit log. Any other control is named "cluster" and its kind.
var controlOps = map[string]string{
	transport.ControlBackup: "backup", transport.ControlRestore: "restore",
	transport.ControlCloseConnection: "connection close", transport.ControlSetAccess: "access change", transport.ControlSetExtras: "access change",
	transport.ControlSetUsers:           "access change",
	transport.ControlSetUsersKeepRoutes: "access change",
	transport.ControlSetCertificates:    "user certificates", transport.ControlAWSKeys: "user aws-keys",
	transport.ControlCreateShard: "shard create", transport.ControlDeleteShard: "shard delete", transport.ControlSetReplicas: "shard update",
	transport.ControlAssign: "shard assign", transport.ControlUnassign: "shard unassign",
	transport.ControlRecoverShard: "shard recover", transport.ControlPlaceName: "shard place",
}

// controlEvent describes a control without its outcome.
func controlEvent(m *transport.Control) AuditEvent {
	e := AuditEvent{Op: cmp.Or(controlOps[m.Kind], "cluster "+m.Kind), Name: m.Node}
	describeLayoutControl(m, &e)
	return e
}

// describeLayoutControl completes the event of a control that changes the layout. It reports whether the
// control is one, and whether it is a dry run.
func describeLayoutControl(m *transport.Control, e *AuditEvent) (isLayoutControl, dryRun bool) {
	var details []string
	list := func(what string, names []string) {
		if len(names) > 0 {
			details = append(details, what+" "+strings.Join(names, " "))
		}
	}
	read := func(into any) { _ = transport.Unmarshal(m.Body, into) } // the outcome shows a malformed body
	switch m.Kind {
	case transport.ControlCreateShard, transport.ControlDeleteShard, transport.ControlAssign, transport.ControlUnassign:
		var q transport.ShardChange
		read(&q)
		e.Name = q.Shard
		list("names", q.Names)
		list("users", q.Users)
		if m.Kind == transport.ControlCreateShard {
			details = append(details, "durability "+q.Durability.String())
		}
	case transport.ControlSetReplicas:
		var q transport.ReplicaChange
		read(&q)
		e.Name, dryRun, details = q.Shard, q.DryRun, []string{api.Count(int(q.Replicas), "replica")}
	case transport.ControlRecoverShard:
		var q transport.ShardRecovery
		read(&q)
		e.Name, dryRun = q.Shard, q.DryRun
		list("lost", q.Lost) // the nodes that the operator gives up
	case transport.ControlPlaceName: // a client asks to assign a queue's name to a shard with this durability
		var q transport.NamePlacement
		read(&q)
		e.Name, details = q.Name, []string{"durability " + q.Durability.String()}
	case transport.ControlRebalance, transport.ControlDrain:
		var q transport.PlacementChange
		read(&q)
		dryRun = q.DryRun
		if q.Undo {
			details = []string{"undo"}
		}
	case transport.ControlEvenLeaders: // counts as a control of the layout, but has no body to describe
	default:
		return false, false
	}
	e.Detail = strings.Join(details, ", ")
	return true, dryRun
}

// changedLayout reports whether the reply to a control shows a change since a revision of the layout.
// An unreadable reply counts as a change, so that no change lacks its line. ControlEvenLeaders moves leaders
// without a new revision, so its moves count too.
func changedLayout(m *transport.Control, revision uint64, reply []byte) bool {
	var r transport.ShardReply
	return transport.Unmarshal(reply, &r) != nil || r.Revision != revision || (m.Kind == transport.ControlEvenLeaders && len(r.Moves) > 0)
}

// auditControl audits a control that was allowed. before has the layout and the access rules from before the
// control.
//
// Dry runs and controls that only look up a server get no line. Any other control that fails gets one. A control
// that succeeds gets one too (wanted), with two exceptions:
//
//   - A control of the layout that has changed nothing gets no line.
//   - A backup or restore takes one control for each piece. Only the first piece of a backup, and the start and the
//     end of a restore, get a line.
func (c *conn) auditControl(m *transport.Control, before fsm.Catalog, reply []byte, err error) {
	e, wanted := controlEvent(m), true
	isLayoutControl, dryRun := describeLayoutControl(m, &e)
	if dryRun {
		return
	}
	if isLayoutControl {
		wanted = changedLayout(m, before.Layout.Revision, reply)
	}
	switch m.Kind {
	case "find-server": // only reads
		return
	case transport.ControlSetAccess, transport.ControlSetExtras, transport.ControlSetUsers, transport.ControlSetUsersKeepRoutes:
		if err != nil {
			reply = m.Body // a failure has no reply with the new rules, so describe those that were asked for
		}
		e.Name, e.Detail = describeChange(before.Access.Rules, m.Kind, reply)
	case transport.ControlSetCertificates: // allows or refuses a user's logins with a certificate
		var q transport.UserCertificates
		// The name is any text from the client, so only a valid one goes into the log.
		if q.Decode(m.Body) == nil && access.CheckUserName(q.User) == nil {
			e.Name, e.Detail = q.User, map[bool]string{true: "allowed", false: "refused"}[q.Allowed]
		}
	case transport.ControlAWSKeys: // returns the AWS keys of the token with which the client has logged in
		e.Name = c.principal.User
		if err == nil {
			e.Detail = "token " + c.principal.Token // the token's ID, not its secret
		}
	case transport.ControlCloseConnection:
		var q transport.ConnectionClose
		if q.Decode(m.Body) == nil {
			e.Name = fmt.Sprintf("%s/%d", m.Node, q.Number)
		}
	case transport.ControlBackup:
		var q transport.BackupRead
		var piece transport.BackupPiece
		// The client repeats its first request while the leader prepares the backup. Those replies have the Size
		// 0.
		wanted = q.Decode(m.Body) == nil && q.Offset == 0 && piece.Decode(reply) == nil && piece.Size > 0
	case transport.ControlRestore:
		var q transport.RestoreWrite
		var r transport.RestoreReply
		wanted = q.Decode(m.Body) == nil && r.Decode(reply) == nil && (q.Offset == 0 || r.Done)
		if wanted && !r.Done {
			e.Op = "restore start"
		}
		if q.Access { // the restore also replaces the users
			e.Detail = "with users"
		}
	}
	e.Code = outcomeOf(err)
	if wanted || err != nil {
		c.audit(e)
	}
}

// outcomeOf returns the code of a query or control for the audit log. A request that timed out or was cancelled may
// still have had its effect, so its outcome is unknown.
func outcomeOf(err error) api.Code {
	switch {
	case err == nil:
		return api.CodeOK
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, api.CodeTimeout):
		return api.CodeUnknownOutcome
	}
	return frames.ToClient(transport.AsError(err).Code)
}
