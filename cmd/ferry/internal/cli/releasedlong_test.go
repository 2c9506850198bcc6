//go:build e2e && long

package cli

import "testing"

// This test has the recoveries that TestReleasedDataFoldersOpen leaves out.
func TestOlderDataFoldersAreRecoveredWithTheOtherStore(t *testing.T) {
	for i, commit := range releasesWithData[:len(releasesWithData)-1] {
		store := logStores[1-i%2]
		t.Run(commit+" "+store, func(t *testing.T) { recoverReleased(t, commit, store) })
	}
}
