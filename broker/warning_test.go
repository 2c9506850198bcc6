package broker

import (
	"reflect"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/internal/slowdisk"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// slowGroup is a group whose log is slow at times.
type slowGroup struct {
	Group
	slow *atomic.Bool
}

func (g slowGroup) SlowLog() (bool, slowdisk.Period) {
	if g.slow.Load() {
		return true, slowdisk.Period{Median: slowdisk.Write{Took: time.Second}}
	}
	return false, slowdisk.Period{}
}

// A leader whose disk is slow, or that can open few more files, refuses nothing. It
// transfers leadership to a node without a warning, at most once a minute.
func TestLeaderWithAWarningTransfersLeadership(t *testing.T) {
	conditions := map[string]func(*Options, *atomic.Bool){
		"slow_disk": func(o *Options, is *atomic.Bool) { o.Groups[0] = slowGroup{o.Groups[0], is} },
		"open_files": func(o *Options, is *atomic.Bool) {
			o.Files = func() (int, int, error) {
				if is.Load() {
					return 15, 16, nil
				}
				return 32, 16, nil
			}
		},
	}
	for name, watch := range conditions {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var here, elsewhere atomic.Bool
				leader := &fakeAdmin{}
				p := newPair(t, func(o *Options) {
					if o.Node == "a" {
						o.Admin = leader
						watch(o, &here)
					} else {
						watch(o, &elsewhere)
					}
				})
				moves := func() []transport.Control {
					leader.mu.Lock()
					defer leader.mu.Unlock()
					return slices.Clone(leader.controls)
				}
				client := attached(t, p.a, 1)
				client.create("q")

				here.Store(true)
				elsewhere.Store(true)
				time.Sleep(2 * relieveEvery)
				if got := moves(); len(got) != 0 {
					t.Fatalf("to a node with a warning: %+v", got)
				}
				if got := p.a.Warnings(0); !slices.Equal(got, []string{name}) || p.a.Alarms(0) != nil {
					t.Errorf("warnings %v, alarms %v", got, p.a.Alarms(0))
				}
				client.wantCode(client.publish("q", "x"), api.CodeOK)

				elsewhere.Store(false)
				time.Sleep(relieveEvery / 2)
				if got := moves(); !reflect.DeepEqual(got, []transport.Control{{Kind: "transfer-leader", Node: "b"}}) {
					t.Fatalf("asked for %+v", got)
				}
				here.Store(false)
				time.Sleep(2 * relieveEvery)
				if got := moves(); len(got) != 1 || p.a.Warnings(0) != nil {
					t.Errorf("%d transfers, warnings %v", len(got), p.a.Warnings(0))
				}
			})
		})
	}
}

// A node with a slow disk is better than one that refuses publishes.
func TestRefusingLeaderMovesLeadershipToADegradedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, slow := &fakeAdmin{}, &atomic.Bool{}
		slow.Store(true)
		newPair(t, func(o *Options) {
			if o.Node == "b" {
				o.Groups[0] = slowGroup{o.Groups[0], slow}
				return
			}
			o.Admin = leader
			o.Disk = func() (uint64, uint64, error) { return 1, 1000, nil }
		})
		time.Sleep(relieveEvery / 2)
		leader.mu.Lock()
		defer leader.mu.Unlock()
		if len(leader.controls) != 1 {
			t.Errorf("asked for %+v", leader.controls)
		}
	})
}
