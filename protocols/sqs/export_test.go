package sqs

import (
	"context"
	"maps"
	"slices"
	"testing"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport"
)

// Actions returns the names of all actions.
func Actions() []string { return slices.Sorted(maps.Keys(actions)) }

// CanMove reports whether a task may move messages between two queues.
var CanMove = canMove

// ReportVersion10 makes each list of keys name the machine version 10, until the test ends.
func ReportVersion10(t *testing.T) {
	read := queryKeys
	t.Cleanup(func() { queryKeys = read })
	queryKeys = func(c client.Internal, ctx context.Context, exchange, first, stamp string) (transport.KeyList, error) {
		list, err := read(c, ctx, exchange, first, stamp)
		list.Version = 10
		return list, err
	}
}

// AfterReadingKeys calls f between a publisher's read of a topic and its commit. The test must not be parallel.
func AfterReadingKeys(t *testing.T, f func()) {
	read := queryKeys
	t.Cleanup(func() { queryKeys = read })
	queryKeys = func(c client.Internal, ctx context.Context, exchange, first, stamp string) (transport.KeyList, error) {
		defer f()
		return read(c, ctx, exchange, first, stamp)
	}
}
