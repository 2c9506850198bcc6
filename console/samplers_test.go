package console

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

// unreachable has the users of a node that accepts no connection.
type unreachable struct {
	Users
	rules *access.Rules
}

func (u unreachable) Rules() *access.Rules { return u.rules }

func (unreachable) Connect(context.Context, access.Principal, string) (*client.Conn, error) {
	return nil, errConnecting
}

func TestOnlyIdleSamplersGiveWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := access.Document{Users: []access.User{{Name: "late"}}}
		for i := range samplersMax {
			d.Users = append(d.Users, access.User{Name: fmt.Sprint(i)})
		}
		rules, err := access.Compile(1, d.Encode())
		require.NoError(t, err)
		s := startSamplers(&Options{Users: unreachable{rules: rules}})
		defer s.stop()
		of := func(user string) *sampler {
			x, err := s.of(user)
			require.NoError(t, err)
			return x
		}
		for _, u := range d.Users[1:] {
			of(u.Name)
		}
		_, err = s.of("late")
		require.ErrorContains(t, err, "other users")
		time.Sleep(2 * samplerInUse)
		active := of("0")
		of("late")
		require.Same(t, active, of("0"))
	})
}
