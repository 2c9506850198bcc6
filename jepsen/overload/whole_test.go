//go:build e2e && long && linux

package overload

import (
	"slices"
	"testing"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// A cell has a name like TestOverloads/follower/stall/amqp.
func TestOverloads(t *testing.T) {
	binary := nodestest.Binary(t)
	for _, c := range slices.Concat(table(), badDeploys(), lengthLimits()) {
		t.Run(c.name(), func(t *testing.T) { c.run(t, binary) })
	}
}
