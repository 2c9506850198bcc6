package policy

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Stored labels have the keys in this order.
func TestSettingKeysKeepTheirOrderAndVersions(t *testing.T) {
	released := strings.Fields(`retry retry-base retry-max retry-factor failure-limit breaker dispatch-rate dispatch-burst
		drop-dead-letters dlq-ttl dedup-window dedup-capacity unique unique-replace fair keep-rejected tenant-max-leased`)
	require.Equal(t, released, SettingKeys[:len(released)])
	for _, key := range released {
		require.LessOrEqual(t, AcceptedSince(key), api.VersionServed, key)
	}
	for _, r := range settingtable.Rows {
		if r.InPolicies() {
			require.Equal(t, r.Flag, SettingKeys[r.Policy.Place-1], "each key needs the next place")
		}
		if r.Policy.Place > len(released) {
			require.GreaterOrEqual(t, r.Policy.Since, max(r.Since, api.VersionServed+1), r.Flag)
		}
	}
}
