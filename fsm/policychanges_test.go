package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (d *driver) storePolicy(pattern string, ownAlternates ...string) access.Policy {
	p := access.Policy{Vhost: "/", Name: "p", Pattern: pattern, Definition: []byte("{}")}
	x := access.Extras{Policies: []access.Policy{p, {Vhost: "/", Name: "same", Definition: []byte("{}")}}}
	d.ok(&command.AccessSet{Revision: d.s.access.Rules.Revision(), Extras: x.Encode(), OwnAlternates: ownAlternates})
	return p
}

func TestAChangeOfPoliciesIsUnfinishedUntilTheLeaderIsDone(t *testing.T) {
	d := newExtrasDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionFinishedPolicies - 1})
	a := d.storePolicy("a")
	require.Equal(t, api.CodeUnsupported, d.code(&command.PoliciesDone{}))
	d.ok(&command.SetVersion{Version: command.VersionFinishedPolicies})
	d.storePolicy("a")
	require.Empty(t, d.s.UnfinishedPolicies(), "neither an upgrade nor equal policies are a change")

	b := d.storePolicy("b", "x")
	d.storePolicy("c")
	all := d.s.UnfinishedPolicies()
	require.Len(t, all, 2)
	require.Equal(t, []access.Policy{a, b}, all[0].Policies())
	require.Equal(t, []string{"x"}, all[0].OwnAlternates)
	require.Equal(t, all, copyOf(t, d.s).UnfinishedPolicies())

	d.ok(&command.PoliciesDone{Revision: all[0].Revision})
	require.Equal(t, all[1:], d.s.UnfinishedPolicies())
	d.s.ReplaceAccess(d.s.Access())
	require.Empty(t, d.s.UnfinishedPolicies(), "a restore changes no queue")
}

func TestTooManyUnfinishedChangesOfPoliciesDisplaceTheOldest(t *testing.T) {
	d := newExtrasDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionFinishedPolicies})
	for i := range 10 {
		d.storePolicy(strings.Repeat("x", access.MaxExtrasBytes-1000+i))
	}
	all := copyOf(t, d.s).UnfinishedPolicies()
	require.Len(t, all, 8)
	require.EqualValues(t, 3, all[0].Revision)
}
