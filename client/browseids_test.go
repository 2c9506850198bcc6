package client

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Commands that name messages by their IDs ask the node only for these.
func TestMessagesAreFoundByTheirIDs(t *testing.T) {
	const messages = 3 * api.MaxItems
	for _, count := range []int{2, api.MaxItems + 10} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster(t, "n1")
			c.fill(messages)
			c.pageSize = max(3, count/20) // each request for a page has all IDs
			conn := c.connect()
			defer conn.Close()
			var first MessageID
			for m, err := range conn.Browse(t.Context(), "q", Filter{}) {
				require.NoError(t, err)
				first = m.ID
				break
			}
			var ids []MessageID
			var refs, want []MessageRef
			for i := range count { // from the end of the queue
				id := MessageID{Group: first.Group, Index: uint64(messages - 2*i)}
				ids, refs, want = append(ids, id), append(refs, MessageRef{ID: id}), append(want, MessageRef{Place: id.Index, ID: id})
			}
			sent := func(what string, times int) {
				t.Helper()
				c.mu.Lock()
				defer c.mu.Unlock()
				require.LessOrEqual(t, c.browsedSent, times*count, "%s of %d IDs", what, count)
				c.browsedSent = 0
			}
			sent("the first page", 3)

			located, err := conn.locate(t.Context(), "q", append(refs, MessageRef{}))
			require.NoError(t, err)
			require.Equal(t, append(slices.Clone(want), MessageRef{}), located)
			sent("locate", 1)

			var got []MessageRef
			for m, err := range conn.BrowseMessages(t.Context(), "q", Filter{IDs: append(ids, ids[0])}) {
				require.NoError(t, err)
				require.NotNil(t, m.Message)
				got = append(got, m.MessageRef)
			}
			slices.Reverse(want)
			require.Equal(t, want, got)
			sent("browse", 2)

			r, err := conn.Redrive(t.Context(), RedriveOptions{From: "q.dlq", IDs: ids, DryRun: true})
			require.NoError(t, err)
			require.Equal(t, count, r.Matched)
			sent("redrive", 2)
		})
	}
}
