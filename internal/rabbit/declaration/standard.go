package declaration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A policy also gives its alternate to the standard exchanges, such as amq.topic. No program declares these, and a
// list has only those that are in use, so their names come from the virtual hosts of the policies.

// Alternates has the alternates of standard exchanges, all by their native names.
type Alternates map[string]string

// StandardAlternates returns the alternates that the policies give the wanted standard exchanges with a prefix.
func StandardAlternates(x *access.Extras, prefix string, wanted func(native string) bool) (Alternates, error) {
	all, seen := Alternates{}, map[string]bool{}
	for _, p := range x.Policies {
		for _, name := range api.StandardExchanges() {
			native := vhost.Name(p.Vhost).Map(name)
			if seen[native] || !strings.HasPrefix(native, prefix) || !wanted(native) {
				continue
			}
			seen[native] = true
			c, err := policy.ForLabels(x, native, nil, true)
			if err != nil {
				return nil, errPolicy(KindExchange, native, nil, err)
			}
			if alternate := c.AlternateOf(native); alternate != "" {
				all[native] = alternate
			}
		}
	}
	return all, nil
}

// Skip removes the exchanges that cannot have their alternates, and returns a warning for each virtual host. That
// is no error, because a pattern for all exchanges has its effect on the others.
func (a Alternates) Skip(version int, inOtherShards func(name, alternate string) bool) (warnings []string) {
	skipped := map[vhost.Name][]string{}
	for _, native := range slices.Sorted(maps.Keys(a)) {
		if v := vhost.Of(native); version < policy.StandardVersion || inOtherShards(native, a[native]) {
			skipped[v] = append(skipped[v], vhost.Original(native, nil))
			delete(a, native)
		}
	}
	for _, v := range slices.Sorted(maps.Keys(skipped)) {
		why := "it is in another shard: name an alternate in their shard, with a policy of higher priority"
		if version < policy.StandardVersion {
			why = fmt.Sprintf("that needs machine version %d: finish the upgrade, and run `%v`", policy.StandardVersion, remedy.Ferry("policy sync").Flag("--vhost", string(v)))
		}
		warnings = append(warnings, fmt.Sprintf("vhost %q: the unroutable messages of %s do not go to the policy's %s, because %s", v, strings.Join(skipped[v], ", "), policy.Alternate, why))
	}
	return warnings
}

// possibleAlternates is StandardAlternates and then Skip, for the cluster as it is now.
func possibleAlternates(ctx context.Context, conn *client.Conn, x *access.Extras, prefix string, wanted func(string) bool) (_ Alternates, warnings []string, _ error) {
	all, err := StandardAlternates(x, prefix, wanted)
	if len(all) == 0 {
		return nil, nil, err
	}
	version, err := MachineVersion(ctx, conn)
	if err != nil {
		return nil, nil, err
	}
	return all, all.Skip(version, func(name, alternate string) bool {
		return errors.Is(conn.Internal().CheckSameShard(ctx, name, alternate), client.ErrOtherShard)
	}), nil
}

// SkippedAlternates returns the warning of Skip for a virtual host, if there is one.
func SkippedAlternates(ctx context.Context, conn *client.Conn, v vhost.Name) ([]string, error) {
	x, err := conn.Extras(ctx)
	if err != nil {
		return nil, err
	}
	_, warnings, err := possibleAlternates(ctx, conn, &x, v.Prefix(), v.Has)
	return warnings, err
}

// update is like exchangeUpdate, but a standard exchange that a lacks gets no alternate.
func (a Alternates) update(before Former, x *access.Extras, e client.ExchangeInfo) (*Update, error) {
	if e.Standard && a[e.Name] == "" {
		x = &access.Extras{}
	}
	return exchangeUpdate(before, x, e)
}

// eachExchange visits the exchanges with a prefix, and then those of a that the list lacks and the user may read.
// Unless missing is nil, it gets the shards that do not answer.
func (a Alternates) eachExchange(ctx context.Context, conn *client.Conn, prefix string, missing *[]string, visit func(client.ExchangeInfo) error) error {
	var opts []client.ReadOption
	if missing != nil {
		opts = append(opts, client.MissingShards(missing))
	}
	unlisted := maps.Clone(a)
	for e, err := range conn.Exchanges(ctx, prefix, opts...) {
		if err == nil {
			delete(unlisted, e.Name)
			err = visit(e)
		}
		if err != nil {
			return err
		}
	}
	if missing != nil && len(*missing) > 0 { // a read could wait for one of these
		return nil
	}
	for _, native := range slices.Sorted(maps.Keys(unlisted)) {
		e, err := conn.Exchange(ctx, native)
		if err == nil {
			err = visit(e)
		}
		if err != nil && !errors.Is(err, client.ErrDenied) {
			return err
		}
	}
	return nil
}
