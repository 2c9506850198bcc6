package frame

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheSlicesOfAContentAreItsFramesFromAnyOffset(t *testing.T) {
	source := rand.NewChaCha8([32]byte{1})
	r, step := rand.New(source), MinLimit-Overhead
	for _, size := range []int{0, 1, step - 1, step, step + 1, 3 * step, 50_000} {
		body, m, properties := make([]byte, size), &BasicDeliver{ConsumerTag: "c", DeliveryTag: 9}, []byte{0, 0}
		_, _ = source.Read(body)
		want := AppendContent(AppendMethod(nil, 5, m), 5, properties, body, MinLimit)
		c := NewContent(5, m, properties, size, MinLimit)
		require.Equal(t, len(want), c.Len())
		for range 20 {
			var got []byte
			for len(got) < c.Len() {
				next := bytes.Join(c.AppendParts(make([][]byte, 0, 1+r.IntN(8)), body, len(got)), nil)
				require.NotEmpty(t, next)
				got = append(got, next[:1+r.IntN(len(next))]...)
			}
			require.True(t, bytes.Equal(want, got), "a body of %d bytes", size)
		}
	}
}
