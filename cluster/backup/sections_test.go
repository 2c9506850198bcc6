package backup

import (
	"bytes"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// sampleOfShards returns a backup of three shards. change may change the summary after the sections were
// made for it.
func sampleOfShards(t testing.TB, change func(*Summary)) ([]byte, error) {
	t.Helper()
	s := Summary{ClusterID: [16]byte{7}, Node: "n1", Build: "test", CreatedMs: 5, Without: []string{"lost"}, Sections: []Section{
		{Shard: "main"}, {Group: 2, Shard: "billing"}, {Group: 5, Shard: "memory", Durability: api.DurabilityMemory},
	}}
	var sections []io.Reader
	for i, x := range s.Sections {
		in, size, err := EncodeState(Header{ClusterID: s.ClusterID, CreatedMs: s.CreatedMs, Node: "n2"}, fsm.New(x.Group))
		require.NoError(t, err)
		sections, s.Sections[i].Size = append(sections, in), uint64(size)
	}
	change(&s)
	in, size, err := Assemble(&s, sections)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(in)
	require.NoError(t, err)
	require.Len(t, data, int(size))
	return data, nil
}

func intactShards(t testing.TB) []byte {
	t.Helper()
	data, err := sampleOfShards(t, func(*Summary) {})
	require.NoError(t, err)
	return data
}

func verifyStream(data []byte) error {
	r, err := NewReader(bytes.NewReader(data))
	if err != nil {
		return err
	}
	return r.Verify()
}

func verifyArchive(data []byte) error {
	a, err := OpenArchive(bytes.NewReader(data), int64(len(data)))
	if err != nil {
		return err
	}
	return a.Verify(func(int) error { return nil })
}

func TestEachSectionIsABackupOfFormat1(t *testing.T) {
	data := intactShards(t)
	a, err := OpenArchive(bytes.NewReader(data), int64(len(data)))
	require.NoError(t, err)
	require.Equal(t, []any{uint16(2), 3, []string{"lost"}}, []any{a.Format, len(a.Parts), a.Without})
	for _, p := range a.Parts {
		s, err := p.State()
		require.NoError(t, err)
		require.Equal(t, p.Group, s.Group())
	}
	r, err := NewReader(bytes.NewReader(data))
	require.NoError(t, err)
	require.NoError(t, r.Main.Verify())
	for _, want := range a.Sections[1:] {
		x, in := r.Next()
		require.Equal(t, want, x)
		section, err := io.ReadAll(in)
		require.NoError(t, err)
		require.NoError(t, verify(section))
	}
	_, in := r.Next()
	require.Nil(t, in)
	require.ErrorContains(t, verify(data), "format 2")
}

func TestFormat1HasOnlyMain(t *testing.T) {
	data := sample(t)
	require.NoError(t, verifyStream(data))
	a, err := OpenArchive(bytes.NewReader(data), int64(len(data)))
	require.NoError(t, err)
	require.Equal(t, Summary{Node: "n1", Build: "test", CreatedMs: 1, Sections: []Section{{Shard: "main", Size: uint64(len(data))}}}, a.Summary)
}

func TestEveryChangeOfFormat2IsFound(t *testing.T) {
	data := intactShards(t)
	for _, verify := range []func([]byte) error{verifyStream, verifyArchive} {
		require.NoError(t, verify(data))
		for at := range data {
			changed := bytes.Clone(data)
			changed[at] ^= 1 << (at % 8)
			require.ErrorIs(t, verify(changed), ErrInvalid, "byte %d was changed", at)
			require.ErrorIs(t, verify(data[:at]), ErrInvalid, "cut off at %d", at)
		}
	}
	require.ErrorIs(t, verifyArchive(append(data, 0)), ErrInvalid)
}

func TestSectionsMustFitTheSummary(t *testing.T) {
	for name, change := range map[string]func(*Summary){
		"another time":    func(s *Summary) { s.CreatedMs++ },
		"another cluster": func(s *Summary) { s.ClusterID[0]++ },
		"other sizes":     func(s *Summary) { s.Sections[1].Size++; s.Sections[2].Size-- },
	} {
		data, err := sampleOfShards(t, change)
		require.NoError(t, err)
		require.ErrorIs(t, verifyStream(data), ErrInvalid, name)
		require.ErrorIs(t, verifyArchive(data), ErrInvalid, name)
	}
	data, err := sampleOfShards(t, func(s *Summary) { s.Sections[1].Group++ })
	require.NoError(t, err)
	a, err := OpenArchive(bytes.NewReader(data), int64(len(data)))
	require.NoError(t, err)
	_, err = a.Parts[1].State()
	require.ErrorIs(t, err, ErrInvalid)

	for name, change := range map[string]func(*Summary){
		"no main":       func(s *Summary) { s.Sections = s.Sections[1:] },
		"a group twice": func(s *Summary) { s.Sections[2].Group = 2 },
		"no name":       func(s *Summary) { s.Sections[1].Shard = "../x" },
		"too large":     func(s *Summary) { s.Sections[1].Size = 1 << 63 },
	} {
		_, err := sampleOfShards(t, change)
		require.Error(t, err, name)
	}
}

// Any bytes lead to states or an error, and the two readers agree.
func FuzzOpenArchive(f *testing.F) {
	f.Add(sample(f))
	f.Add(intactShards(f))
	f.Fuzz(func(t *testing.T, data []byte) {
		errStream := verifyStream(data)
		if verifyArchive(data) == nil {
			require.NoError(t, errStream)
		}
		if a, err := OpenArchive(bytes.NewReader(data), int64(len(data))); err == nil {
			for _, p := range a.Parts {
				_, _ = p.State()
			}
		}
	})
}
