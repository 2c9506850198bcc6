package client

import (
	"bytes"
	"context"
	"errors"
	"strings"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Access has the users of a cluster with their rights and the hashes of their tokens.
type Access struct {
	access.Document
	Revision uint64 // grows with each change; 0 before the first one
	// CertificatesRefused are the users who cannot log in by certificate: see AllowCertificates.
	CertificatesRefused []string
}

// Access returns the users of the cluster. It needs the right admin.
func (c *Conn) Access(ctx context.Context, opts ...ReadOption) (Access, error) {
	const op = "read users"
	var reply transport.AccessDocument
	if err := c.query(ctx, op, transport.Query{Kind: transport.QueryAccess}, &reply, opts); err != nil {
		return Access{}, olderNode(err, op)
	}
	d, err := access.Parse(reply.Document)
	if err != nil {
		return Access{}, localError(api.CodeUnsupported, op, "", "this client may be older than the cluster", err)
	}
	return Access{Document: d, Revision: reply.Revision, CertificatesRefused: reply.CertificatesRefused}, nil
}

const opChangeUsers = "change users"

// ChangeAccess reads the users, calls change, and stores and returns the result. If another client
// has changed the users in between, it starts again, so change may be called several times. An
// error of change ends the call, and nothing is stored. It needs the right admin.
//
// A user who loses a right loses all sessions. A Conn of that user opens a new one by itself.
//
// If a shard has not applied a revocation in time, the error Is ErrUnknownOutcome and names the
// shard. The change stands then, and ChangeAccess also returns the new users.
func (c *Conn) ChangeAccess(ctx context.Context, change func(*access.Document) error) (Access, error) {
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	for {
		a, err := c.Access(ctx)
		if err != nil {
			return Access{}, err
		}
		before := a.Encode()
		if err := change(&a.Document); err != nil {
			return Access{}, err
		}
		if err := a.Validate(); err != nil {
			return Access{}, localError(api.CodeInvalid, opChangeUsers, "", "", err)
		}
		if a.Revision > 0 && bytes.Equal(before, a.Encode()) {
			return a, nil
		}
		if a, err = c.storeAccess(ctx, a); !errors.Is(err, ErrConflict) {
			return a, err
		}
	}
}

// storeAccess replaces revision a.Revision and returns the new users. After a lost answer it reads
// the outcome, because a new token would be lost with an unknown one.
func (c *Conn) storeAccess(ctx context.Context, a Access) (Access, error) {
	stored, unknown := c.sendAccess(ctx, a)
	if !errors.Is(unknown, ErrUnknownOutcome) {
		return stored, unknown
	}
	if stored, err := c.sendAccess(ctx, a); err == nil { // the revision lets only one of both succeed
		return stored, nil
	}
	if now, err := c.Access(ctx); err == nil && bytes.Equal(now.Encode(), a.Encode()) {
		return now, c.shardsBehind(ctx, unknown)
	}
	return Access{}, unknown
}

// shardsBehind follows a change of the users that has turned out to be stored. It returns an error if
// shards may still grant the old rights. unknown is the error of the change.
func (c *Conn) shardsBehind(ctx context.Context, unknown error) error {
	if c.router.current() == nil {
		return nil
	}
	list, err := c.shardList(ctx, opChangeUsers, 0)
	if err != nil {
		return unknown
	}
	var behind []string
	for _, s := range list.Shards {
		if s.Behind {
			behind = append(behind, s.Name)
		}
	}
	if len(behind) == 0 {
		return nil
	}
	return errorf(api.CodeUnknownOutcome, opChangeUsers, "", "the users were changed, but the old rights may still hold in shard %s: "+
		"the change is applied there as soon as a leader learns of it, see ferry cluster status", strings.Join(behind, ", "))
}

func (c *Conn) sendAccess(ctx context.Context, a Access) (Access, error) {
	d := transport.AccessDocument{Revision: a.Revision, Document: a.Encode()}
	payload, err := c.askControl(ctx, opChangeUsers, transport.Control{Kind: transport.ControlSetAccess, Body: d.AppendTo(nil)}, false)
	if err != nil {
		return Access{}, err
	}
	var reply transport.QueryReply
	if err = reply.Decode(payload); err == nil {
		err = d.Decode(reply.Body)
	}
	if err != nil {
		return Access{}, about(err, opChangeUsers, "")
	}
	return Access{Document: a.Document, Revision: d.Revision, CertificatesRefused: d.CertificatesRefused}, nil
}

// AllowCertificates lets a user log in by certificate again. A certificate has only the name of its
// user. So the cluster refuses the certificates of a name from the removal of its user on, also when
// another user gets the name. Afterwards every certificate with the name that has not expired logs in,
// including those of the earlier user. It needs the right admin and machine version 3.
func (c *Conn) AllowCertificates(ctx context.Context, user string) error {
	return c.setCertificates(ctx, "allow certificates", transport.UserCertificates{User: user, Allowed: true})
}

// RefuseCertificates refuses all certificates of a user, and closes the connections that use one. The
// user's tokens and sessions stay. It needs the right admin and machine version 3.
func (c *Conn) RefuseCertificates(ctx context.Context, user string) error {
	return c.setCertificates(ctx, "refuse certificates", transport.UserCertificates{User: user})
}

func (c *Conn) setCertificates(ctx context.Context, op string, m transport.UserCertificates) error {
	if err := access.CheckUserName(m.User); err != nil {
		return localError(api.CodeInvalid, op, "", "", err)
	}
	if _, err := c.askControl(ctx, op, transport.Control{Kind: transport.ControlSetCertificates, Body: m.AppendTo(nil)}, false); err != nil {
		return about(err, op, m.User)
	}
	return nil
}
