package store

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"
)

// A snapshot may refer to any file that has a name, and the log then drops its bodies.
func TestABodyFileIsSyncedBeforeItGetsItsName(t *testing.T) {
	bodies := &dirBodies{dir: t.TempDir(), syncDir: syncDir, open: newOpenBodies(nil)}
	f, err := bodies.Create()
	require.NoError(t, err)
	_, err = f.Write([]byte("body"))
	require.NoError(t, err)
	require.NoError(t, f.(*dirBody).file.Close()) // now a sync fails, and a rename does not

	_, err = f.Close("name")
	var failed *fs.PathError
	require.ErrorAs(t, err, &failed)
	require.Equal(t, "sync", failed.Op)
	names, err := bodies.Names()
	require.NoError(t, err)
	require.Empty(t, names)
}
