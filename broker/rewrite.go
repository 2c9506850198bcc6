package broker

import (
	"context"
	"errors"
	"fmt"
	"reflect"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A client translates RabbitMQ's definition files and policies into queue settings by itself, and sends the
// difference as a change. An older client leaves out the newer settings, so its change would erase them. The
// change cannot be ignored either, because one that the user has meant looks the same.
//
// So a client may not rewrite what has a setting that it does not know. A client from before the last release counts
// as knowing no policy and no argument of RabbitMQ's.
//
// A new key of policies needs only its version in the table of settings. Any other setting needs nothing: it is a
// field of api.QueueRules, which a client removes only by name.

// errUnknownSetting has CodeInvalid, because older clients try again after CodeConflict or CodeUnsupported.
func errUnknownSetting(what string) error {
	return transport.Errorf(api.CodeInvalid, "this client does not know %s, which the change could erase: upgrade ferry or the Go client", what)
}

// mayLackKeys reports whether policies can have keys that the client does not know.
func (c *conn) mayLackKeys() bool {
	return c.knows < command.VersionServed || len(policy.KeysAfter(int(c.knows))) > 0
}

// checkRewrite returns an error if a command changes a queue that has a setting which its client does not know.
func (in *intake) checkRewrite(x command.Command) error {
	var queue string
	switch x := x.(type) {
	case *command.QueueChange:
		queue = x.Queue
	case *command.QueueOptions:
		queue = x.Queue
	}
	if queue == "" || !in.c.mayLackKeys() {
		return nil
	}
	labels, err := in.readLabels(queue)
	if err != nil {
		return err
	}
	d := policy.ReadLabels(queue, labels)
	if in.c.knows < command.VersionServed && d.Type != "" {
		return errUnknownSetting("all arguments and policies of a queue that AMQP has declared")
	}
	for _, key := range policy.KeysAfter(int(in.c.knows)) {
		if d.Has(key) {
			return errUnknownSetting(fmt.Sprintf("the queue's setting %q", key))
		}
	}
	return nil
}

// readLabels returns the labels of a queue, or none if it does not exist. It waits for another node only if this
// one has no readable replica.
func (in *intake) readLabels(queue string) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(in.c.ctx, replicaTimeout)
	defer cancel()
	q := transport.Query{Kind: transport.QueryLabels, Name: queue, Group: in.shard.id, Stale: true}
	var has transport.LabelList
	// anyUsers: the broker reads for itself, so the revision of the access rules does not matter.
	switch reply, err := in.c.b.queries.askReplica(ctx, in.shard, &q, anyUsers); {
	case errors.Is(err, api.CodeNotFound):
	case err != nil || transport.Unmarshal(reply.Body, &has) != nil:
		return nil, transport.Errorf(api.CodeBusy, "no replica has answered for %q: try again", queue)
	}
	return policy.LabelMap(has.Labels), nil
}

// checkPolicyRewrite refuses a control that changes the policies of a virtual host, if any policy there has a key
// that the client does not know. The client would go on to update the queues there, and fail halfway.
func (c *conn) checkPolicyRewrite(rules *access.Rules, m *transport.Control) error {
	var d transport.AccessDocument
	// The leader refuses a malformed or outdated document anyway.
	if !c.mayLackKeys() || d.Decode(m.Body) != nil || d.Revision < rules.Revision() {
		return nil
	}
	next, err := access.ParseExtras(d.Extras)
	if err != nil {
		return nil // the change has no extras, or invalid ones
	}
	before, after := policiesByVhost(rules.Extras()), policiesByVhost(&next)
	if c.knows < command.VersionServed && !reflect.DeepEqual(before, after) {
		return errUnknownSetting("all keys of policies")
	}
	for v, policies := range before {
		if reflect.DeepEqual(policies, after[v]) {
			continue
		}
		for _, p := range policies {
			definition, _ := policy.InForce(p) // an invalid one has no keys
			for _, key := range policy.KeysAfter(int(c.knows)) {
				if _, has := definition.Get(key); has {
					return errUnknownSetting(fmt.Sprintf("the key %q of policy %q in vhost %q", key, p.Name, v))
				}
			}
		}
	}
	return nil
}

func policiesByVhost(x *access.Extras) map[string][]access.Policy {
	all := map[string][]access.Policy{}
	for _, p := range x.Policies {
		all[p.Vhost] = append(all[p.Vhost], p)
	}
	return all
}
