package store

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// inspected is the result of all checks of a directory.
type inspected struct {
	lost   bool // Open would return ErrDataLost
	faults int
	log    LogReport
}

// inspect runs all checks of a directory, and requires that they change nothing.
func inspect(t *testing.T, dir, what string) (r inspected) {
	t.Helper()
	before := fingerprint(t, dir)
	x, err := Inspect(dir, true)
	require.NoError(t, err, what)
	note := func(err error) {
		if err != nil {
			r.faults++
			r.lost = r.lost || errors.Is(err, ErrDataLost)
			require.False(t, isIO(err) && !errors.Is(err, ErrDataLost) && !errors.Is(err, os.ErrNotExist), "%s: %v", what, err)
		}
	}
	slot, err := x.Watermark()
	note(err)
	if slot {
		r.faults++
	}
	note(x.Vote())
	used := uint64(0)
	snapshots, err := x.Snapshots()
	require.NoError(t, err, what)
	for _, s := range snapshots {
		err := s.Err
		if err == nil {
			err = s.Read(func(int) error { return nil }, func(io.Reader) error { return nil })
		}
		note(err)
		if err == nil {
			used = max(used, s.Index)
		}
	}
	r.log, err = x.Log(used, func(int) error { return nil })
	note(err)
	require.NoError(t, x.Close(), what)
	require.Equal(t, before, fingerprint(t, dir), what)
	return r
}

// TestInspectPredictsOpen damages one file of a store. An inspection finds the same loss of data
// as Open, and changes nothing.
func TestInspectPredictsOpen(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	seed := *rotSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("seed %d", seed)
	both(t, func(t *testing.T, kind string) {
		o := makeRotDir(t, kind, 2)
		require.Equal(t, inspected{log: LogReport{First: rotKept, Last: rotLast, Confirmed: rotLast}}, inspect(t, o.Dir, "undamaged"))
		for i, d := range damages(t, o.Dir, rand.New(rand.NewPCG(seed, 2))) {
			if uint64(i%3) != seed%3 {
				continue // TestRotOfAnyFile also takes long
			}
			o := o
			o.Dir = crash(t, o.Dir)
			path := filepath.Join(o.Dir, d.file)
			if d.do == nil {
				require.NoError(t, os.Remove(path))
			} else {
				raw, err := os.ReadFile(path)
				require.NoError(t, err)
				require.NoError(t, os.WriteFile(path, d.do(raw), 0o600))
			}
			what := d.file + ": " + d.what
			found := inspect(t, o.Dir, what)
			s, err := Open(o)
			require.Equal(t, errors.Is(err, ErrDataLost), found.lost, "%s: %v", what, err)
			if err == nil {
				require.NoError(t, s.Close())
			}
			require.NoError(t, os.RemoveAll(o.Dir))
		}
	})
}

// bbolt accepts a bucket whose name is damaged. Open then makes a new, empty one.
func TestInspectFindsAMissingBucket(t *testing.T) {
	o := makeRotDir(t, LogStoreBolt, 2)
	for _, d := range []struct{ file, bucket, becomes string }{
		{boltFile, "logs", "logr"}, {boltFile, "conf", "cong"}, {stableFile, "logs", "logr"}, {stableFile, "conf", "cong"},
	} {
		o := o
		o.Dir = crash(t, o.Dir)
		path := filepath.Join(o.Dir, d.file)
		raw, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, bytes.ReplaceAll(raw, []byte(d.bucket), []byte(d.becomes)), 0o600))
		found := inspect(t, o.Dir, d.file)
		s, err := Open(o)
		require.Equal(t, errors.Is(err, ErrDataLost), found.lost, "%v: %v", d, err)
		if err == nil {
			require.NoError(t, s.Close())
		}
	}
}

// An inspection returns every damaged entry of a log, and where an incomplete write begins.
func TestInspectLog(t *testing.T) {
	both(t, func(t *testing.T, kind string) {
		o := options(t.TempDir(), kind)
		s := open(t, o)
		fill(t, s, 1, 30)
		_, err := Inspect(o.Dir, true)
		require.ErrorIs(t, err, ErrLocked)
		require.NoError(t, s.Close())

		rotten := crash(t, o.Dir)
		for _, i := range []uint64{7, 12, 20} {
			rot(t, rotten, i)
		}
		r := inspect(t, rotten, "")
		require.True(t, r.lost)
		require.Equal(t, LogReport{First: 1, Last: 30, Confirmed: 30, Damaged: []uint64{7, 12, 20}}, r.log)

		torn := crash(t, o.Dir)
		slots, _, err := openSlots(filepath.Join(torn, watermarkFile))
		require.NoError(t, err)
		require.NoError(t, slots.write(mark{end: 20}))
		require.NoError(t, slots.close())
		rot(t, torn, 29)
		r = inspect(t, torn, "")
		require.False(t, r.lost)
		require.Equal(t, LogReport{First: 1, Last: 30, Confirmed: 20, Torn: 29}, r.log)
	})
}
