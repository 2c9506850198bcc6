package fsm

import (
	"bytes"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/recorded"
	"github.com/ferrymq/ferrymq/transport/api"
)

// release describes the logs of a released machine version in testdata/released.
type release struct {
	version   command.Version
	lastKind  command.Kind
	lastCause api.Cause
	without   []api.Cause // that the logs cannot have
}

var releases = []release{
	{1, command.KindAwait, api.CauseRequeued, []api.Cause{api.CauseSessions, api.CauseRequests}},
	{2, command.KindAccessSet, api.CauseUnreadable, nil},
	{3, command.KindScheduleTick, api.CauseIDTaken, nil},
	{4, command.KindQueueChange, api.CauseTooLarge, nil},
	{5, command.KindQueueChange, api.CauseTooLarge, nil},
	{6, command.KindQueueChange, api.CauseWaiting, nil},
	{7, command.KindPoliciesDone, api.CauseWaiting, nil},
	{8, command.KindPace, api.CauseWaiting, nil},
	{9, command.KindPace, api.CauseWaiting, nil},
	{10, command.KindExchangeRelabel, api.CauseIDReused, nil},
}

// A log of a released build has the same results, effects and snapshots in this one. During
// an upgrade replicas compare them, and one that differs is rebuilt. The state at its end can
// be raised to the newest machine version.
func TestReleasedLogsGiveEqualDigests(t *testing.T) {
	for _, r := range releases {
		t.Run(fmt.Sprint("version ", r.version), func(t *testing.T) {
			if testing.Short() && r.version != releases[len(releases)-1].version {
				t.Skip("long")
			}
			replayLogs(t, r.logs(t), func(t *testing.T, s *state) {
				if s.Version() != r.version {
					t.Errorf("machine version %d, want %d", s.Version(), r.version)
				}
				checkRaise(t, s)
			}).check(t, r)
		})
	}
}

// checkRaise raises a state to the newest version, and checks it and its snapshot.
func checkRaise(t *testing.T, s *state) {
	t.Helper()
	_, err := s.Apply(s.Index()+1, entryOf(s.Clock(), &command.SetVersion{Version: command.VersionCurrent}))
	if err == nil {
		err = s.Check()
	}
	if err != nil {
		t.Fatalf("raised: %v", err)
	}
	if copyOf(t, s).Hash() != s.Hash() {
		t.Error("the raised state is different after a snapshot")
	}
}

// A snapshot of a released build is restored, has the same bytes when it is written again,
// and can apply the rest of the log.
func TestReleasedSnapshotsAreRestored(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	for _, r := range releases {
		t.Run(fmt.Sprint("version ", r.version), func(t *testing.T) { restoreSnapshots(t, r.logs(t)) })
	}
}

func restoreSnapshots(t *testing.T, logs []recorded.Log) {
	restored := 0
	for _, l := range logs {
		if len(l.Snapshot) == 0 {
			continue
		}
		restored++
		t.Run(l.Name, func(t *testing.T) {
			s, err := restoreState(bytes.NewReader(l.Snapshot), nil)
			if err != nil {
				t.Fatal(err)
			}
			var again bytes.Buffer
			if _, err := s.Snapshot().WriteTo(&again); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(again.Bytes(), l.Snapshot) {
				t.Fatalf("the snapshot is written with other bytes: %d, want %d", again.Len(), len(l.Snapshot))
			}
			if _, err := replay(t, &l, s, l.SnapshotAt, 1, nil); err != nil {
				t.Fatal(err)
			}
		})
	}
	if restored == 0 {
		t.Error("no log has a snapshot")
	}
}

func (r release) logs(t *testing.T) []recorded.Log {
	t.Helper()
	files, err := filepath.Glob(fmt.Sprintf("testdata/released/version%d/*.gob.gz", r.version))
	if err != nil || len(files) == 0 {
		t.Fatalf("no logs of version %d: %v", r.version, err)
	}
	return readLogs(t, files...)
}
