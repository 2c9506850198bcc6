package broker

import (
	"testing"
	"testing/synctest"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The client of 0.10.0 chains its publishes only after a result has allowed that.
func TestResultsAllowChains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := attached(t, startBroker(t, "a", newLeading(t, "a"), nil), 1)
		defer c.close()
		c.create("q")
		chained := func(stop api.Stop, ordered bool, want api.Code) transport.Result {
			t.Helper()
			p := publishOf(c.header(), "q", "m")
			p.Stop, p.Ordered = stop, ordered
			return c.wantCode(c.send(transport.OpPublish, p), want)
		}
		for name, r := range map[string]transport.Result{
			"publish": c.wantCode(c.publish("q", "m"), api.CodeOK),
			"commit":  c.wantCode(c.commit(nil, "q", "m"), api.CodeOK),
			"attach":  c.attach(1, 1),
			"chained": chained(api.StopBusy, false, api.CodeOK),
		} {
			if !r.Chains || r.Burst != 0 {
				t.Errorf("%s: %+v", name, r)
			}
		}
		chained(api.StopBusy+1, false, api.CodeInvalid)
		chained(api.StopBusy, true, api.CodeInvalid)
	})
}

// Results have the burst of the user's publish rate. Larger operations of older clients pass.
func TestResultsHaveTheBurstOfTheUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, access.User{Name: "u", Publish: []string{"q"}, PublishRate: 2})
		s.root.create("q")
		c := s.attach(s.b, "u", 2)
		for name, r := range map[string]transport.Result{
			"attach":   c.attach(2, 1),
			"accepted": c.wantCode(c.publish("q", "1", "2", "3"), api.CodeOK),
			"refused":  c.wantCode(c.publish("q", "4"), api.CodeBusy),
		} {
			if r.Burst != 2 {
				t.Errorf("%s: %+v", name, r)
			}
		}
	})
}
