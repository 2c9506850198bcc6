package broker

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// requestSetAccess is the kind of PeerRequest with an AccessDocument for the leader.
	requestSetAccess = "set-access"

	// versionWait is how long the first change of users waits for the machine version, which the
	// leader raises shortly after a cluster was formed or upgraded.
	versionWait = 3 * time.Second
)

// readAccess answers the query "access".
func (d *dispatcher) readAccess() transport.QueryReply {
	rules := d.b.rules.refresh().Rules
	body := transport.AccessDocument{Revision: rules.Revision(), Document: rules.Text()}
	return transport.QueryReply{Stale: true, Index: d.index(), Body: body.AppendTo(nil)}
}

// setAccess answers the control "set-access".
func (b *Broker) setAccess(ctx context.Context, body []byte) (reply transport.QueryReply, err error) {
	switch mode, leader := b.rules.home.route(); mode {
	case modeForward:
		if err = b.awaitUsersVersion(ctx); err != nil {
			return reply, err
		}
		reply.Body, err = b.o.Peers.Request(ctx, leader, requestSetAccess, body)
	default:
		reply.Body, err = b.onSetAccess(ctx, body)
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) || errors.Is(err, api.CodeTimeout) {
		err = transport.Errorf(api.CodeUnknownOutcome, "the change of users was not confirmed in time")
	}
	return reply, err
}

// onSetAccess replaces the access document on the leader.
func (b *Broker) onSetAccess(ctx context.Context, body []byte) ([]byte, error) {
	var m transport.AccessDocument
	if err := m.Decode(body); err != nil {
		return nil, err
	}
	document, err := access.Parse(m.Document)
	if err != nil {
		return nil, transport.Errorf(api.CodeInvalid, "%v", err)
	}
	if err := b.awaitUsersVersion(ctx); err != nil {
		return nil, err
	}
	m.Document = document.Encode()
	select {
	case r := <-b.rules.home.submitOnce(&command.AccessSet{Revision: m.Revision, Document: m.Document}):
		if r.Code != api.CodeOK {
			return nil, transport.Errorf(r.Code, "%s", r.Detail)
		}
		m.Revision = r.Value
	case <-ctx.Done():
		return nil, transport.Errorf(api.CodeUnknownOutcome, "the change of users was not confirmed in time")
	}
	b.announceRules(ctx)
	return m.AppendTo(nil), nil
}

// awaitUsersVersion returns an error that names an old node if the machine version has no users.
// Such a node could not decode the command, and would stop.
func (b *Broker) awaitUsersVersion(ctx context.Context) error {
	d := b.rules.home
	if mode, _ := d.route(); mode == modeNone {
		return transport.Errorf(api.CodeNoLeader, "no leader is known")
	}
	if pollUntil(ctx, versionWait, d.keepsUsers) {
		return nil
	}
	note := "upgrade all nodes"
	if info, err := b.o.Admin.Status(ctx, true); err == nil && len(info.Groups) > 0 && info.Groups[0].VersionNote != "" {
		note = info.Groups[0].VersionNote
	}
	return transport.Errorf(api.CodeUnsupported, "users need machine version %d (%s)", command.VersionUsers, note)
}

func (d *dispatcher) keepsUsers() (ok bool) {
	d.group.View(func(s *fsm.View) { ok = s.Version().KeepsUsers() })
	return ok
}

// submitOnce proposes a command of the broker if this node leads, and does not repeat it.
func (d *dispatcher) submitOnce(x command.Command) <-chan transport.Result {
	o := ownCommand{kind: x.Kind(), command: command.Append(nil, x), result: make(chan transport.Result, 1)}
	d.mu.Lock()
	if d.mode == modeLead && !d.closed {
		d.queue.push(op{own: &o, kind: o.kind, since: d.b.now()}, o.command)
	} else {
		o.result <- refusal(api.CodeNoLeader, "the leader has changed")
	}
	d.mu.Unlock()
	d.signal()
	return o.result
}

// describeChange returns the users that the request or reply of a "set-access" changes, and how.
func describeChange(old *access.Rules, body []byte) (names, detail string) {
	var m transport.AccessDocument
	if m.Decode(body) != nil {
		return "", ""
	}
	next, err := access.Compile(m.Revision, m.Document)
	if err != nil {
		return "", ""
	}
	var users []string
	changes := []string{fmt.Sprintf("revision %d", m.Revision)}
	note := func(how, user string) { users, changes = append(users, user), append(changes, how+" "+user) }
	for _, u := range next.Document().Users {
		if was := old.User(u.Name); was == nil {
			note("added", u.Name)
		} else if !reflect.DeepEqual(*was, u) {
			note("changed", u.Name)
		}
	}
	for _, u := range old.Document().Users {
		if next.User(u.Name) == nil {
			note("removed", u.Name)
		}
	}
	return strings.Join(users, ","), strings.Join(changes, ", ")
}
