package broker

import (
	"bytes"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// extrasControls are the controls that can change policies.
var extrasControls = []string{transport.ControlSetExtras, transport.ControlSetUsers, transport.ControlSetUsersKeepRoutes}

// withEachClient runs a test for each version that an administrator's client may name in its Hello. 0 is none.
// The client is at a follower, and older says whether it is from before the last release.
func withEachClient(t *testing.T, test func(t *testing.T, s *secured, c *testClient, older bool)) {
	for _, knows := range []command.Version{0, command.VersionServed - 1, command.VersionServed, command.VersionCurrent} {
		t.Run(fmt.Sprint("version ", knows), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSecured(t)
				s.g.raise(command.VersionCurrent)
				b, link := s.follower(s.g)
				link()
				c, h := connectTo(t, b), newHello()
				h.MachineVersion, h.Auth, h.AuthData = uint16(knows), transport.AuthToken, []byte(s.secrets["root"].Reveal())
				c.send(transport.OpHello, h)
				c.ok(transport.OpOpen, transport.Open{Session: sessionID(2)})
				c.attach(2, 1)
				test(t, s, c, knows < command.VersionServed)
			})
		})
	}
}

// editExtras returns a control that changes the extras as a client does: it reads them, and sends all of them back.
func (c *testClient) editExtras(kind string, edit func(*access.Extras)) transport.Control {
	var d transport.AccessDocument
	c.ask(transport.Query{Kind: transport.QueryAccess}, &d)
	x, err := access.ParseExtras(d.Extras)
	require.NoError(c.t, err)
	edit(&x)
	return transport.Control{Kind: kind, Body: transport.AccessDocument{Revision: d.FullRevision, Document: d.Document, Extras: x.Encode()}.AppendTo(nil)}
}

func setPolicy(name, definition string) func(*access.Extras) {
	return func(x *access.Extras) {
		x.SetPolicy(access.Policy{Vhost: "/", Name: name, Owner: "root", Definition: []byte(definition)})
	}
}

// changeOptions sets the label n of a queue through each operation that can do so, and returns the results.
func (c *testClient) changeOptions(queue string) []transport.Result {
	set := func(value string) api.OptionsChange {
		return api.OptionsChange{Set: api.QueueOptions{Labels: []api.Label{{Name: "n", Value: value}}}}
	}
	return []transport.Result{
		c.result(c.send(transport.OpQueueChange, transport.QueueChange{OpHeader: c.header(), Queue: queue, Change: api.QueueChange{Options: set("1")}})),
		c.result(c.send(transport.OpQueueOptions, transport.QueueOptions{OpHeader: c.header(), Queue: queue, Change: set("2")})),
	}
}

func TestAnOlderClientChangesNoQueueThatAMQPHasDeclared(t *testing.T) {
	withEachClient(t, func(t *testing.T, s *secured, c *testClient, older bool) {
		declared := api.QueueOptions{Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: declaredPlain}}}
		s.root.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: s.root.header(), Queue: "q", Options: &declared})
		before := s.hash()
		for _, r := range c.changeOptions("q") {
			if older {
				require.Equal(t, api.CodeInvalid, r.Code)
				require.Contains(t, r.Detail, "a queue that AMQP has declared, which the change could erase: upgrade ferry or the Go client")
			} else {
				require.Equal(t, api.CodeOK, r.Code, r.Detail)
			}
		}
		require.Equal(t, older, before == s.hash(), "a refused change has no entry")
	})
}

func TestEveryClientChangesANativeQueue(t *testing.T) {
	withEachClient(t, func(t *testing.T, s *secured, c *testClient, _ bool) {
		s.root.create("q")
		for queue, want := range map[string]api.Code{"q": api.CodeOK, "missing": api.CodeNotFound} {
			for _, r := range c.changeOptions(queue) {
				require.Equal(t, want, r.Code, r.Detail)
			}
		}
		c.ok(transport.OpQueueUpdate, transport.QueueUpdate{OpHeader: c.header(), Queue: "q", Settings: api.QueueSettings{MaxMessages: 7}})
		var list transport.LabelList
		c.ask(transport.Query{Kind: transport.QueryLabels, Name: "q", WithQueue: true}, &list)
		require.Equal(t, []api.Label{{Name: "n", Value: "2"}}, list.Labels)
		require.EqualValues(t, 7, list.Queue.Settings.MaxMessages)
	})
}

func TestAnOlderClientChangesNoPolicy(t *testing.T) {
	removeAll := func(x *access.Extras) { x.Policies = nil }
	withEachClient(t, func(t *testing.T, s *secured, c *testClient, older bool) {
		for _, kind := range extrasControls {
			for name, edit := range map[string]func(*access.Extras){
				"add": setPolicy("other", `{"max-length":2}`), "change": setPolicy("p", `{"max-length":2}`), "remove": removeAll,
			} {
				s.root.ok(transport.OpControl, s.root.editExtras(kind, func(x *access.Extras) {
					removeAll(x)
					setPolicy("p", `{"max-length":1}`)(x)
				}))
				before, change := s.b.Rules().Extras().Encode(), c.editExtras(kind, edit)
				if older {
					e := c.refusal(transport.OpControl, change)
					require.Equal(t, api.CodeInvalid, e.Code, "%s by %s", name, kind)
					require.Contains(t, e.Message, "all keys of policies, which the change could erase: upgrade ferry or the Go client")
				} else {
					c.ok(transport.OpControl, change)
				}
				require.Equal(t, older, bytes.Equal(before, s.b.Rules().Extras().Encode()), "%s by %s", name, kind)
			}
		}
	})
}

func TestEveryClientChangesUsersAndVhostsBesidePolicies(t *testing.T) {
	withEachClient(t, func(t *testing.T, s *secured, c *testClient, _ bool) {
		s.root.ok(transport.OpControl, s.root.editExtras(transport.ControlSetUsers, setPolicy("p", `{"max-length":1}`)))
		policies := s.b.Rules().Extras().Policies

		s.users.Users = append(s.users.Users, access.User{Name: "new"})
		c.ok(transport.OpControl, s.change())
		require.NotNil(t, s.b.Rules().User("new"))
		c.ok(transport.OpControl, setCertificates("new", false))
		for _, kind := range extrasControls {
			c.ok(transport.OpControl, c.editExtras(kind, func(x *access.Extras) { x.SetVhost(access.Vhost{Name: kind}) }))
		}
		require.Len(t, s.b.Rules().Extras().Vhosts, len(extrasControls))
		require.Equal(t, policies, s.b.Rules().Extras().Policies)
	})
}

// An older client removes the alternates of a policy itself, and cannot say which of them its file takes over.
func TestOldClientsKeepTheirAlternatesWhenAPolicyChanges(t *testing.T) {
	for lists, want := range map[bool][]string{false: {command.AllExchanges}, true: nil} {
		x := access.Extras{}
		c, err := parseExtrasSet(transport.AccessDocument{Extras: x.Encode(), ListsAlternates: lists}.AppendTo(nil))
		require.NoError(t, err)
		require.ElementsMatch(t, want, c.(*command.AccessSet).OwnAlternates)
	}
}
