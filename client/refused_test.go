package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// If all nodes refuse the client with a final error, Dial returns it after one try each.
// After a temporary refusal it tries again.
func TestFinalRefusalsAreNotRepeated(t *testing.T) {
	isFinal := []api.Code{
		api.CodeFenced, api.CodeDenied, api.CodeInvalid, api.CodeUnsupported,
		api.CodeTooLarge, api.CodeMalformed, api.CodeVersion, api.CodeHandshake,
	}
	later := api.Code(4000) // an unknown code of a later version
	codes := []api.Code{later}
	for code := range sentinels {
		if code != codeClosed {
			codes = append(codes, code)
		}
	}
	slices.Sort(codes)
	for _, code := range codes {
		t.Run(code.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1", "n2")
				c.setHook(func(fc *fakeConn, f transport.Frame) bool {
					fc.send(transport.OpError, f.Stream, transport.Errorf(code, "no"))
					return true
				})
				ctx, cancel := context.WithTimeout(t.Context(), 4*second)
				defer cancel()
				conn, err := Dial(ctx, "ferry://n1:7700,n2:7700", WithDialer(c.dial))
				if err == nil {
					t.Fatal(errors.Join(errors.New("connected"), conn.Close()))
				}
				dials := c.dials("n1") + c.dials("n2")
				var e *Error
				errors.As(err, &e)
				if code == later || slices.Contains(isFinal, code) {
					if dials != 2 || e.Code != code || errors.Is(err, ErrTimeout) {
						t.Errorf("%d connections, %v", dials, err)
					}
				} else if dials < 10 || !errors.Is(err, ErrTimeout) || !errors.Is(err, sentinels[code]) {
					t.Errorf("%d connections, %v", dials, err)
				}
			})
		})
	}
}

// If one node refuses the client, the client uses another one. It tries the first again
// after a while, because that node may be upgraded.
func TestOneNodeRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2")
		c.setDown("n2", true)
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op != transport.OpHello || fc.node.name != "n1" {
				return false
			}
			fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeVersion, "no"))
			return true
		})
		time.AfterFunc(10*second, func() {
			c.setLeader("n2")
			c.setDown("n2", false)
		})
		conn, err := Dial(t.Context(), "ferry://n1:7700,n2:7700", WithDialer(c.dial))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if n := c.dials("n1"); n != 1 || conn.Node() != "n2" {
			t.Errorf("connected to %s after %d connections to n1", conn.Node(), n)
		}
		c.setHook(nil)
		c.setLeader("n1")
		c.setDown("n2", true)
		time.Sleep(refusedFor)
		publish(t, conn, "x")
	})
}

// If a node closes the link because of an operation, the client sends it again on the next
// link. After several links in a row it ends the session with the reason.
func TestOperationThatEndsEveryLinkFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		sent := 0
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op != transport.OpPublish {
				return false
			}
			sent++
			fc.send(transport.OpError, 0, transport.Errorf(api.CodeMalformed, "cannot be read"))
			return true
		})
		_, err := conn.Publish(t.Context(), "q", Message{Body: []byte("x")})
		if !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, ErrMalformed) || sent != refusalsMax {
			t.Errorf("sent %d times: %v", sent, err)
		}
		if _, err := conn.Publish(t.Context(), "q", Message{}); !errors.Is(err, ErrMalformed) {
			t.Errorf("afterwards: %v", err)
		}
	})
}

// If another program listens at the address, the client does not try again.
func TestAnotherProgramListens(t *testing.T) {
	err := notFerry(fmt.Errorf("hello: %w", &transport.FrameError{Err: transport.ErrFrameTooLarge, Of: "stream"}))
	if !errors.Is(err, ErrHandshake) {
		t.Error(err)
	}
	if err := notFerry(&transport.FrameError{Err: transport.ErrTruncated}); err != nil {
		t.Error(err)
	}
}

func TestDeadNodeDoesNotHideTheRefusalOfTheOthers(t *testing.T) {
	for code, want := range map[api.Code]error{api.CodeDenied: ErrDenied, api.CodeNoLeader: ErrNoLeader} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster(t, "n1", "n2")
			c.setDown("n2", true)
			c.setHook(func(fc *fakeConn, f transport.Frame) bool {
				fc.send(transport.OpError, f.Stream, transport.Errorf(code, "refused"))
				return true
			})
			ctx, cancel := context.WithTimeout(t.Context(), 4*second)
			defer cancel()
			_, err := Dial(ctx, "ferry://n1:7700,n2:7700", WithDialer(c.dial))
			if !errors.Is(err, ErrTimeout) || !errors.Is(err, want) || !strings.Contains(err.Error(), "dial n2:7700") {
				t.Errorf("%v", err)
			}
		})
	}
}
