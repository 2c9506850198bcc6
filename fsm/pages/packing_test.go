package pages

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"
)

// wordPacker counts the values.
type wordPacker struct{}

func (wordPacker) Pack(values []uint64) *Block {
	b := &Block{}
	for _, v := range values {
		b.Data = binary.LittleEndian.AppendUint64(b.Data, v)
		b.Counts[0]++
	}
	return b
}

func (wordPacker) Unpack(b *Block, skip int, into []uint64) {
	for i := range into {
		into[i] = binary.LittleEndian.Uint64(b.Data[8*(skip+i):])
	}
}

func TestALongMapPacksAllButItsWarmPages(t *testing.T) {
	var m Map[uint64]
	for key := range uint64(2 * PackFrom) {
		require.Equal(t, key >= PackFrom, m.Packed()[0] > 0)
		m.SetPacked(key, key, wordPacker{})
	}
	for key := uint64(0); key < 2*PackFrom; key += perPage {
		m.Set(key, 0)
		require.GreaterOrEqual(t, m.Packed()[0], int64(2*PackFrom-warmPages*perPage))
	}
}
