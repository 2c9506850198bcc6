package broker

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// versionWait is how long the first change of users waits for the machine version, which the
	// leader raises shortly after a cluster was formed or upgraded.
	versionWait = 3 * time.Second
)

// userControls are the controls that change users, with the machine version that each needs. A
// follower passes one on to the leader, as a PeerRequest of the same kind.
var userControls = map[string]struct {
	what    string
	version command.Version
	parse   func(body []byte) (command.Command, error)
}{
	transport.ControlSetAccess:       {"users need", command.VersionUsers, parseAccessSet},
	transport.ControlSetCertificates: {"refusing and allowing certificates needs", command.VersionCertificates, parseCertificates},
}

func parseAccessSet(body []byte) (command.Command, error) {
	var m transport.AccessDocument
	if err := m.Decode(body); err != nil {
		return nil, err
	}
	document, err := access.Parse(m.Document)
	if err != nil {
		return nil, transport.Errorf(api.CodeInvalid, "%v", err)
	}
	return &command.AccessSet{Revision: m.Revision, Document: document.Encode()}, nil
}

func parseCertificates(body []byte) (command.Command, error) {
	var m transport.UserCertificates
	if err := m.Decode(body); err != nil {
		return nil, err
	}
	if err := access.CheckUserName(m.User); err != nil {
		return nil, transport.Errorf(api.CodeInvalid, "%v", err)
	}
	return &command.Certificates{User: m.User, Allowed: m.Allowed}, nil
}

// changeUsers answers one of userControls.
func changeUsers(ctx context.Context, n *comparer, kind string, body []byte) (reply transport.QueryReply, err error) {
	switch route, leader := n.shards.main.route(); route {
	case dispatch.Forwards:
		if err = awaitUsersVersion(ctx, n, kind); err != nil {
			return reply, err
		}
		reply.Body, err = n.o.Peers.Request(ctx, leader, kind, body)
	default:
		reply.Body, err = onChangeUsers(ctx, n, kind, body)
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) || errors.Is(err, api.CodeTimeout) {
		err = transport.Errorf(api.CodeUnknownOutcome, "the change of users was not confirmed in time")
	}
	return reply, err
}

// onChangeUsers proposes one of userControls on the leader.
func onChangeUsers(ctx context.Context, n *comparer, kind string, body []byte) ([]byte, error) {
	c, err := userControls[kind].parse(body)
	if err != nil {
		return nil, err
	}
	if err := awaitUsersVersion(ctx, n, kind); err != nil {
		return nil, err
	}
	revoked := n.rules.newest().Revoked
	var r transport.Result
	select {
	case r = <-n.shards.main.dispatcher.Propose(c):
	case <-ctx.Done():
		return nil, transport.Errorf(api.CodeUnknownOutcome, "the change of users was not confirmed in time")
	}
	if r.Code != api.CodeOK {
		return nil, transport.Errorf(r.Code, "%s", r.Detail)
	}
	if err := n.announce(ctx, revoked); err != nil {
		return nil, err
	}
	set, ok := c.(*command.AccessSet)
	if !ok {
		return nil, nil
	}
	return transport.AccessDocument{Revision: r.Value, Document: set.Document, CertificatesRefused: n.rules.newest().Rules.RefusedUsers()}.AppendTo(nil), nil
}

// awaitUsersVersion returns an error that names an old node if the machine version lacks one of
// userControls. Such a node could not decode the command, and would stop.
func awaitUsersVersion(ctx context.Context, n *comparer, kind string) error {
	needs := userControls[kind]
	main := n.shards.main
	if _, err := main.leader(); err != nil {
		if hasLayout(n.o) {
			return err
		}
		return transport.Errorf(api.CodeNoLeader, "no leader is known")
	}
	if pollUntil(ctx, versionWait, func() bool { return main.version() >= needs.version }) {
		return nil
	}
	note := "upgrade all nodes"
	if info, err := n.o.Admin.Status(ctx, true); err == nil && len(info.Groups) > 0 && info.Groups[0].VersionNote != "" {
		note = info.Groups[0].VersionNote
	}
	return transport.Errorf(api.CodeUnsupported, "%s machine version %d (%s)", needs.what, needs.version, note)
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
